// Package routertest provides a complete router with a fake clock, for the tests of the routing stages. Package router
// explains the terms.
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

// Rig is a router with a real ledger and block map. Time passes only when Clock is changed.
type Rig struct {
	testing.TB
	*router.Router
	Config  router.Config
	Fleet   *fleet.Fleet // nil if the rig has no backends
	Clock   time.Duration
	Ledger  *ledger.Ledger
	Blocks  *blockmap.Map
	Members []*fleet.Backend
	Random  *rand.Rand
}

// New returns a rig with the given number of available backends. edit, if not nil, changes the default configuration.
// The test fails if it leaks load.
func New(t testing.TB, backends int, edit func(*router.Config)) *Rig {
	t.Helper()
	return NewOnLoads(t, backends, edit, func(l tables.Loads) tables.Loads { return l })
}

// NewOnLoads is like New, but the router uses the Loads that wrap returns for the rig's ledger.
func NewOnLoads(t testing.TB, backends int, edit func(*router.Config), wrap func(tables.Loads) tables.Loads) *Rig {
	t.Helper()
	return newRig(t, backends, edit, wrap, blockmap.Config{MaxBytes: 64 << 20, TTL: 10 * time.Minute})
}

// NewOnMap is like New, but takes the block map's configuration. The default is 64 MiB and a TTL of 10 minutes.
func NewOnMap(t testing.TB, backends int, blocks blockmap.Config) *Rig {
	t.Helper()
	return newRig(t, backends, nil, func(l tables.Loads) tables.Loads { return l }, blocks)
}

func newRig(t testing.TB, backends int, edit func(*router.Config), wrap func(tables.Loads) tables.Loads, blocks blockmap.Config) *Rig {
	t.Helper()
	seed, _ := strconv.ParseUint(os.Getenv("RAPID_SEED"), 0, 64) // like longtest.Seed, which this package may not import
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

// atRest fails the test if it has leaked reservations, load or tentative locations.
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

// Within reports whether the relative difference between got and want is at most share.
func Within(got, want, share float64) bool { return math.Abs(got/want-1) <= share }

// BackendName returns "a" to "z" for the first 26 backends, and then "backend-26" and so on.
func BackendName(i int) string {
	if i < 26 {
		return string(rune('a' + i))
	}
	return fmt.Sprintf("backend-%d", i)
}

// NewAuto returns a rig under AutoMaxActive. Each backend has KV memory for 25,000 tokens, or about 100 kB of CBR.
func NewAuto(t *testing.T, backends int) *Rig {
	g := New(t, backends, nil)
	g.SetMaxActive(fleet.AutoMaxActive)
	for _, b := range g.Members {
		b.Describe(fleet.Capacity{GPUTokens: 25_000})
	}
	return g
}

// SlotCache returns the description of an engine that caches one prompt per slot, such as llama.cpp.
func SlotCache(slots int) fleet.Capacity {
	return fleet.Capacity{Kind: fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheSlots, From: fleet.FromEngine}, Slots: fleet.Count(slots, fleet.FromEngine)}
}

// Request returns a request for the model "m". It hashes the messages as the CBR encoder would, with a mark at the end
// of each.
func Request(phase cbr.Phase, messages ...string) *query.Request {
	var h chain.Hasher
	h.Reset(chain.Key{K0: 1, K1: 2}, 512)
	for _, m := range messages {
		h.Write([]byte(m))
		h.Mark()
	}
	return &query.Request{Model: "m", Phase: phase, Chain: h.Hashes(), Marks: h.Marks(), Bytes: h.Bytes()}
}

// Text returns n pseudorandom letters that depend only on seed.
func Text(seed, n int) string {
	r := rand.New(rand.NewPCG(uint64(seed), 3))
	b := make([]byte, n)
	for i := range b {
		b[i] = byte('a' + r.IntN(26))
	}
	return string(b)
}

// NeedingSlot returns a first turn that is subject to the limit of SetMaxActive.
func NeedingSlot(prompt string) *query.Request {
	req := Request(cbr.Bootstrap, prompt)
	req.NeedsSlot = true
	return req
}

// OfPriority is like NeedingSlot, with a priority and a limit of 300 output tokens.
func OfPriority(priority room.Priority, prompt string) *query.Request {
	req := NeedingSlot(prompt)
	req.Priority = priority
	req.MaxOutputTokens = 300
	return req
}

// AgentRequest returns a turn of an agent's session with the given key.
func AgentRequest(key int, phase cbr.Phase, messages ...string) *query.Request {
	r := Request(phase, messages...)
	r.Session = query.Session{Key: session.Key(key), Agent: true}
	return r
}

// Chat is a conversation without a session ID. Each turn adds 2 kB.
type Chat struct {
	User     int
	messages []string
}

// NewChat starts a user's conversation with a system prompt.
func NewChat(user int, system string) *Chat { return &Chat{user, []string{system}} }

// Next returns the conversation's next turn.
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

// DescribeAll gives all backends the same description, and sets their cache size from it.
func (g *Rig) DescribeAll(c fleet.Capacity) {
	for _, b := range g.Members {
		b.Describe(c)
		g.SetCache(b, c.Tokens.Value, 0)
	}
}

// Answer advances the clock by a second, serves a request whose response reports the given number of cached tokens, and
// returns its backend.
func (g *Rig) Answer(req *query.Request, cached int64) *fleet.Backend {
	g.Clock += time.Second
	ticket := g.MustRoute(req)
	ticket.Begin()
	ticket.Observe(req.Bytes/4, cached)
	ticket.Close()
	return ticket.Backend
}

// Decoding starts a request that keeps generating until the test ends.
func (g *Rig) Decoding(req *query.Request) *ticket.Ticket {
	g.Helper()
	t := g.MustRoute(req)
	t.Begin()
	g.Cleanup(t.Close)
	return t
}

// FullError routes a request that is expected to be queued, and returns the error. It returns nil if Route did not
// return a FullError.
func (g *Rig) FullError(req *query.Request) *router.FullError {
	ticket, err := g.Route(g.Context(), req, g.Members)
	if err == nil {
		ticket.Close()
	}
	full, _ := errors.AsType[*router.FullError](err)
	return full
}

// Start is like Decoding, but pins the request to b. If b is nil, the policy chooses the backend.
func (g *Rig) Start(req *query.Request, b *fleet.Backend) *ticket.Ticket {
	req.Pin = b
	return g.Decoding(req)
}

// BeginOnRank routes a request, chooses its data-parallel rank, and begins its response.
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

// Generate serves a request whose response has the given number of tokens and takes one second.
func (g *Rig) Generate(req *query.Request, tokens int64) {
	ticket := g.MustRoute(req)
	ticket.Begin()
	g.Clock += time.Second
	ticket.ObserveOutput(tokens)
	ticket.Close()
}

// TeachAnswers trains the model's estimate to expect responses of the given length, and serves one such response.
func (g *Rig) TeachAnswers(tokens int64) {
	req := Request(cbr.Bootstrap, Text(1000, 600))
	for range 40 {
		g.Fleet.Model("m").Answers.Add(g.QueryOf(req).Class(), tokens, 0)
	}
	g.Generate(req, tokens)
}

// QueryOf returns a request in the form that the stages take.
func (g *Rig) QueryOf(req *query.Request) *query.Query {
	return &query.Query{Request: *req, Now: g.Clock, Estimates: g.Fleet.Model("m")}
}

// MustRoute routes a request, and fails the test on an error.
func (g *Rig) MustRoute(req *query.Request) *ticket.Ticket {
	g.Helper()
	t, err := g.Route(context.Background(), req, g.Members)
	if err != nil {
		g.Fatal(err)
	}
	return t
}

// Serve routes a request, completes it successfully, and returns the ID of its backend.
func (g *Rig) Serve(req *query.Request) string {
	g.Helper()
	t := g.MustRoute(req)
	t.Begin()
	t.Close()
	return t.Backend.ID
}

// QueueScrape returns the metrics of an engine with the given numbers of running and waiting requests.
func QueueScrape(running, waiting int64) fleet.Scrape {
	return fleet.Scrape{EngineMetrics: fleet.EngineMetrics{Known: true, Running: running, Waiting: waiting}}
}
