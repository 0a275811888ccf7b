package main

import (
	"math/rand/v2"
	"slices"

	"kvca/router"
	"kvca/state/cbr"
)

// routingShape is one kind of request.
type routingShape int

// The kinds of requests.
const (
	Cold routingShape = iota
	FollowUp
	Hot
)

// routingShapes are all kinds.
var routingShapes = []routingShape{Cold, FollowUp, Hot}

// String is the shape's name in tables.
func (s routingShape) String() string {
	return [...]string{"cold", "follow-up", "hot prefix on every backend"}[s]
}

// novelBlocks is what a follow-up adds to its conversation.
const novelBlocks = 2

// request makes the next request of a shape.
func (f *routingFleet) request(s routingShape, r *rand.Rand) *router.Request {
	req := &router.Request{Model: "m", Phase: cbr.FollowUp, Bytes: int64(f.cfg.Chain * f.router.BlockSize())}
	switch s {
	case Cold:
		req.Phase = cbr.Bootstrap
		req.Chain = hashes(r, f.cfg.Chain)
	case FollowUp:
		known := f.chains[r.IntN(len(f.chains))]
		req.Chain = append(slices.Clone(known[:f.cfg.Chain-novelBlocks]), hashes(r, novelBlocks)...)
	case Hot:
		req.Chain = append(slices.Clone(f.hot), hashes(r, f.cfg.Chain-len(f.hot))...)
	}
	return req
}
