package routertest

import (
	"context"
	"errors"
	"time"

	"kvca/router"
	"kvca/router/internal/query"
	"kvca/state/cbr"
)

// DescribeAll gives all backends one description, and sizes their mirrors.
func (g *Rig) DescribeAll(c router.Capacity) {
	for _, b := range g.Members {
		b.Describe(c)
		g.SetCache(b, c.Tokens.Value, 0)
	}
}

// Answer serves a request a second later, and reports so many cached tokens.
func (g *Rig) Answer(req *router.Request, cached int64) *router.Backend {
	g.Clock += time.Second
	ticket := g.MustRoute(req)
	ticket.Begin()
	ticket.Observe(req.Bytes/4, cached)
	ticket.Close()
	return ticket.Backend
}

// Decoding starts a request that runs until the test ends.
func (g *Rig) Decoding(req *router.Request) *router.Ticket {
	g.Helper()
	t := g.MustRoute(req)
	t.Begin()
	g.Cleanup(t.Close)
	return t
}

// FullError routes a request that is expected to wait, and returns nil if it was booked.
func (g *Rig) FullError(req *router.Request) *router.FullError {
	ticket, err := g.Route(g.Context(), req, g.Members)
	if err == nil {
		ticket.Close()
	}
	full, _ := errors.AsType[*router.FullError](err)
	return full
}

// Start routes a request to b, or by the policy for nil, and leaves it running until the test ends.
func (g *Rig) Start(req *router.Request, b *router.Backend) *router.Ticket {
	req.Pin = b
	return g.Decoding(req)
}

// BeginOnRank routes a request, chooses its rank, and begins its answer.
func (g *Rig) BeginOnRank(req *router.Request) (*router.Ticket, int) {
	g.Helper()
	ticket := g.MustRoute(req)
	g.Cleanup(ticket.Close)
	rank, ok := ticket.ChooseRank(req)
	if !ok {
		g.Fatal("no rank was chosen")
	}
	ticket.Begin()
	return ticket, rank.Local
}

// Generate serves a request with so many tokens in a second.
func (g *Rig) Generate(req *router.Request, tokens int64) {
	ticket := g.MustRoute(req)
	ticket.Begin()
	g.Clock += time.Second
	ticket.ObserveOutput(tokens)
	ticket.Close()
}

// TeachAnswers makes the model expect answers of a length, and serves one of them.
func (g *Rig) TeachAnswers(tokens int64) {
	req := Request(cbr.Bootstrap, Text(1000, 600))
	for range 40 {
		g.Fleet.Model("m").Answers.Add(g.QueryOf(req).Class(), tokens, 0)
	}
	g.Generate(req, tokens)
}

// QueryOf returns a request as the stages see it.
func (g *Rig) QueryOf(req *router.Request) *query.Query {
	return &query.Query{Request: *req, Now: g.Clock, Estimates: g.Fleet.Model("m")}
}

// MustRoute fails the test if the request is not booked.
func (g *Rig) MustRoute(req *router.Request) *router.Ticket {
	g.Helper()
	t, err := g.Route(context.Background(), req, g.Members)
	if err != nil {
		g.Fatal(err)
	}
	return t
}

// Serve routes a request, lets it succeed and returns who served it.
func (g *Rig) Serve(req *router.Request) string {
	g.Helper()
	t := g.MustRoute(req)
	t.Begin()
	t.Close()
	return t.Backend.ID
}
