// Package routertest has a whole router in virtual time, for the tests of its stages. Package router explains the terms.
package routertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/room"
	"kvca/router/tables"
	"kvca/router/ticket"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/session"
)

// Rig is a router with its real ledger and block map, in virtual time.
type Rig struct {
	testing.TB
	*router.Router
	Config  router.Config
	Fleet   *fleet.Fleet // nil without backends
	Clock   time.Duration
	Ledger  *ledger.Ledger
	Blocks  *blockmap.Map
	Members []*fleet.Backend
	Random  *rand.Rand
}

// New returns a rig with so many available backends. edit may change the default configuration, or be nil.
// The test fails if it leaves load behind.
func New(t testing.TB, backends int, edit func(*router.Config)) *Rig {
	t.Helper()
	return NewOnLoads(t, backends, edit, func(l tables.Loads) tables.Loads { return l })
}

// NewOnLoads returns a rig whose router books on what wrap makes of the ledger.
func NewOnLoads(t testing.TB, backends int, edit func(*router.Config), wrap func(tables.Loads) tables.Loads) *Rig {
	t.Helper()
	return newRig(t, backends, edit, wrap, blockmap.Config{MaxBytes: 64 << 20, TTL: 10 * time.Minute})
}

// NewOnMap returns a rig with such a block map. That of other rigs has much room, and a TTL of ten minutes.
func NewOnMap(t testing.TB, backends int, blocks blockmap.Config) *Rig {
	t.Helper()
	return newRig(t, backends, nil, func(l tables.Loads) tables.Loads { return l }, blocks)
}

func newRig(t testing.TB, backends int, edit func(*router.Config), wrap func(tables.Loads) tables.Loads, blocks blockmap.Config) *Rig {
	t.Helper()
	seed, _ := strconv.ParseUint(os.Getenv("RAPID_SEED"), 0, 64) // as longtest.Seed, which this package may not import
	seed = cmp.Or(seed, rand.Uint64())
	t.Logf("seed %d", seed)
	g := &Rig{TB: t, Ledger: ledger.New(), Random: rand.New(rand.NewPCG(seed, 1))}
	cfg := router.DefaultConfig()
	cfg.Now = func() time.Duration { return g.Clock }
	cfg.Rand = g.Random.Uint64
	cfg.Places = new(session.Places)
	if edit != nil {
		edit(&cfg)
	}
	g.Config = cfg
	var err error
	if g.Blocks, err = blockmap.New(blocks); err != nil {
		t.Fatal(err)
	}
	if g.Router, err = router.New(cfg, wrap(tables.LocalLoads(g.Ledger, "here")), g.Blocks); err != nil {
		t.Fatal(err)
	}
	for i := range backends {
		b, err := g.Add(BackendName(i))
		if err != nil {
			t.Fatal(err)
		}
		g.Fleet = b.Fleet()
		b.SetStanding(fleet.Available)
		g.Members = append(g.Members, b)
	}
	t.Cleanup(g.atRest)
	return g
}

// atRest checks that no test leaves load behind.
func (g *Rig) atRest() {
	if n := g.Ledger.Held(); n != 0 {
		g.Errorf("%d reservations leaked", n)
	}
	for _, b := range g.Members {
		if load := g.Ledger.BackendLoads(nil, []state.BackendNumber{b.Number})[0]; load != (ledger.BackendLoad{}) {
			g.Errorf("load %+v left on %s", load, b.ID)
		}
	}
	if n := g.Blocks.Stats().Tentative; n != 0 {
		g.Errorf("%d tentative locations leaked", n)
	}
}

// Within reports whether got differs from want by at most that share of it.
func Within(got, want, share float64) bool { return math.Abs(got/want-1) <= share }

// BackendName is a, b, c, ... for the first backends.
func BackendName(i int) string {
	if i < 26 {
		return string(rune('a' + i))
	}
	return fmt.Sprintf("backend-%d", i)
}

// NewAuto returns a rig under AutoMaxActive, whose backends have 100 kB of memory.
func NewAuto(t *testing.T, backends int) *Rig {
	g := New(t, backends, nil)
	g.SetMaxActive(fleet.AutoMaxActive)
	for _, b := range g.Members {
		b.Describe(fleet.Capacity{GPUTokens: 25_000})
	}
	return g
}

// SlotCache describes an engine such as llama.cpp.
func SlotCache(slots int) fleet.Capacity {
	return fleet.Capacity{Kind: fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheSlots, From: fleet.FromEngine}, Slots: fleet.Count(slots, fleet.FromEngine)}
}

// Request names messages as the encoder would: each is marked at its end.
func Request(phase cbr.Phase, messages ...string) *query.Request {
	var h chain.Hasher
	h.Reset(chain.Key{K0: 1, K1: 2}, 512)
	for _, m := range messages {
		h.Write([]byte(m))
		h.Mark()
	}
	return &query.Request{Model: "m", Phase: phase, Chain: h.Hashes(), Marks: h.Marks(), Bytes: h.Bytes()}
}

// Text is n bytes that only this seed gives.
func Text(seed, n int) string {
	r := rand.New(rand.NewPCG(uint64(seed), 3))
	b := make([]byte, n)
	for i := range b {
		b[i] = byte('a' + r.IntN(26))
	}
	return string(b)
}

// NeedingSlot returns a first turn that SetMaxActive limits.
func NeedingSlot(prompt string) *query.Request {
	req := Request(cbr.Bootstrap, prompt)
	req.NeedsSlot = true
	return req
}

// OfPriority is NeedingSlot with a priority, for an answer of up to 300 tokens.
func OfPriority(priority room.Priority, prompt string) *query.Request {
	req := NeedingSlot(prompt)
	req.Priority = priority
	req.MaxOutputTokens = 300
	return req
}

// AgentRequest returns a turn of a named session.
func AgentRequest(key int, phase cbr.Phase, messages ...string) *query.Request {
	r := Request(phase, messages...)
	r.Session = query.Session{Key: session.Key(key), Agent: true}
	return r
}

// Chat is a conversation of turns of 2 kB that names no session.
type Chat struct {
	User     int
	messages []string
}

// NewChat begins the conversation of a user.
func NewChat(user int, system string) *Chat { return &Chat{user, []string{system}} }

// Next returns the next turn.
func (c *Chat) Next() *query.Request {
	phase := cbr.Bootstrap
	if len(c.messages) > 1 {
		phase = cbr.FollowUp
		c.messages = append(c.messages, "an answer")
	}
	c.messages = append(c.messages, Text(1000*c.User+len(c.messages), 2000))
	req := Request(phase, c.messages...)
	req.Conversation = session.Key(c.User + 1)
	return req
}

// DescribeAll gives all backends one description, and sizes their mirrors.
func (g *Rig) DescribeAll(c fleet.Capacity) {
	for _, b := range g.Members {
		b.Describe(c)
		g.SetCache(b, c.Tokens.Value, 0)
	}
}

// Answer serves a request a second later, and reports so many cached tokens.
func (g *Rig) Answer(req *query.Request, cached int64) *fleet.Backend {
	g.Clock += time.Second
	ticket := g.MustRoute(req)
	ticket.Begin()
	ticket.Observe(req.Bytes/4, cached)
	ticket.Close()
	return ticket.Backend
}

// Decoding starts a request that runs until the test ends.
func (g *Rig) Decoding(req *query.Request) *ticket.Ticket {
	g.Helper()
	t := g.MustRoute(req)
	t.Begin()
	g.Cleanup(t.Close)
	return t
}

// FullError routes a request that is expected to wait, and returns nil if it was booked.
func (g *Rig) FullError(req *query.Request) *router.FullError {
	ticket, err := g.Route(g.Context(), req, g.Members)
	if err == nil {
		ticket.Close()
	}
	full, _ := errors.AsType[*router.FullError](err)
	return full
}

// Start routes a request to b, or by the policy for nil, and leaves it running until the test ends.
func (g *Rig) Start(req *query.Request, b *fleet.Backend) *ticket.Ticket {
	req.Pin = b
	return g.Decoding(req)
}

// BeginOnRank routes a request, chooses its rank, and begins its answer.
func (g *Rig) BeginOnRank(req *query.Request) (*ticket.Ticket, int) {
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
func (g *Rig) Generate(req *query.Request, tokens int64) {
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
func (g *Rig) QueryOf(req *query.Request) *query.Query {
	return &query.Query{Request: *req, Now: g.Clock, Estimates: g.Fleet.Model("m")}
}

// MustRoute fails the test if the request is not booked.
func (g *Rig) MustRoute(req *query.Request) *ticket.Ticket {
	g.Helper()
	t, err := g.Route(context.Background(), req, g.Members)
	if err != nil {
		g.Fatal(err)
	}
	return t
}

// Serve routes a request, lets it succeed and returns who served it.
func (g *Rig) Serve(req *query.Request) string {
	g.Helper()
	t := g.MustRoute(req)
	t.Begin()
	t.Close()
	return t.Backend.ID
}

// QueueScrape returns the metrics of an engine with so many running and waiting requests.
func QueueScrape(running, waiting int64) fleet.Scrape {
	return fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: running, Waiting: waiting}}
}
