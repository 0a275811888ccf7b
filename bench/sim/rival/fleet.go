package rival

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"
)

// Fleet is the gateways of one router, in virtual time. Its methods and the methods of its tickets
// must be called from one goroutine, and time must never decrease.
type Fleet struct {
	cfg       Config
	design    design // what this rival keeps track of, and how it counts a match
	rule      rule   // chooses the backend
	gateways  []gateway
	books     *books
	selection selection     // the rule's input, filled anew for each request
	scraped   time.Duration // the time of the last scrape
	ticked    bool
}

// Request is what a router knows of a request.
type Request struct {
	ID      uint64
	Session uint64
	// Names are the chained IDs of the prompt's complete units.
	Names        []uint64
	PromptTokens int
	OutputTokens int
}

// beginning returns a copy of the request that has only its first units.
func (r *Request) beginning(units int) *Request {
	short := *r
	short.Names = r.Names[:min(units, len(r.Names))]
	return &short
}

// Engine is a router's view of an engine. Tick reads its metrics at the rival's scrape interval.
// Cached is called at each decision by the rivals that use KV events, and by the oracle.
type Engine interface {
	// Queued returns the number of requests that its last step could not admit, as engines export
	// it.
	Queued() int
	KVUsage() float64
	// Cached returns how many leading units it holds.
	Cached(names []uint64) int
}

// TieredEngine is an Engine that may have a CPU tier. Its Cached covers only the GPU.
type TieredEngine interface {
	Engine
	// CachedInTier returns how many leading units its tier holds. It is called with the units that
	// follow the GPU's hit.
	CachedInTier(names []uint64) int
	// LoadTime returns how long a request waits to load the given number of tokens from the tier.
	LoadTime(tokens int) time.Duration
}

// Sharing is the state that the gateways of a fleet share.
type Sharing int

const (
	// Nothing leaves each gateway with what it has routed itself.
	Nothing Sharing = iota
	// Map shares the prefix index, without delay. Loads are not shared.
	Map
	// MapAndLoads also shares the loads, after Config.Delay.
	MapAndLoads
)

// Config describes a fleet.
type Config struct {
	// Engines are the backends, by number.
	Engines []Engine
	// Internals are for the oracle, one for each engine. If they are nil, the oracle assumes that
	// all engines have the 70B profile, and that all responses have just begun.
	Internals []Internals
	// PrefillRate is the prompt tokens that an engine computes in a second, 0 if unknown.
	PrefillRate float64
	// CacheTokens is how many tokens an engine caches, 0 if unknown.
	CacheTokens int
	// SharedTier says that all engines have the same tier, a KV store. Its content favours no
	// engine, so only the oracle looks at it.
	SharedTier bool
	// AffinityTokens is how many more uncached tokens in flight llm-d allows on the pod that has a
	// prompt than on the others. 0 means the value from its guide.
	AffinityTokens int
	// Gateways is how many gateways route; 0 is 1.
	Gateways int
	Sharing  Sharing
	// Delay is the time until a gateway sees the others' loads.
	Delay time.Duration
	// UnitTokens is how many tokens one name stands for.
	UnitTokens int
	// Rand breaks ties. Two fleets with the same random sequence decide alike.
	Rand func() uint64
}

func (c *Config) check() error {
	var faults []error
	if n := len(c.Engines); n == 0 || n > math.MaxInt16 {
		faults = append(faults, fmt.Errorf("engines: %d, must be 1 to %d", n, math.MaxInt16))
	}
	lacksSteps := func(i Internals) bool { return i.Steps == nil }
	if c.Internals != nil && (len(c.Internals) != len(c.Engines) || slices.ContainsFunc(c.Internals, lacksSteps)) {
		faults = append(faults, fmt.Errorf("internals: %d, must be none, or one with Steps for each engine", len(c.Internals)))
	}
	if c.Gateways < 0 {
		faults = append(faults, fmt.Errorf("gateways: %d, must not be negative", c.Gateways))
	}
	if c.UnitTokens <= 0 {
		faults = append(faults, fmt.Errorf("unit tokens: %d, must be positive", c.UnitTokens))
	}
	if c.Sharing < Nothing || c.Sharing > MapAndLoads {
		faults = append(faults, fmt.Errorf("sharing: %d, must be 0 to %d", c.Sharing, MapAndLoads))
	}
	if c.Rand == nil {
		faults = append(faults, errors.New("rand: missing"))
	}
	return errors.Join(faults...)
}

// gateway is one gateway's state. Its shared parts are the same objects for all gateways.
type gateway struct {
	belief *belief // nil if the rule needs none
	// active counts the units that the open requests at each backend use. It is nil if the rule
	// does not need that.
	active *active
	// A "cold" request is one whose prompt matches no backend. colds counts those, and cold has the
	// number of each backend's latest one, or 0. A rule can so give the next one to the backend
	// that has gone longest without.
	cold  []uint64
	colds uint64
	queue []waiter // ascending by prefill
}

// New makes a fleet of the rival of that name.
func New(name string, cfg Config) (*Fleet, error) {
	d, err := find(name)
	if err != nil {
		return nil, err
	}
	if err := cfg.check(); err != nil {
		return nil, fmt.Errorf("rival %s: %w", name, err)
	}
	cfg.Gateways = max(1, cfg.Gateways)
	if d.exact {
		cfg.Sharing, cfg.Delay = MapAndLoads, 0
	}
	n := len(cfg.Engines)
	f := &Fleet{
		cfg: cfg, design: d, rule: d.rule(&cfg),
		books: newBooks(cfg.Gateways, n, cfg.Sharing == MapAndLoads, cfg.Delay),
		selection: selection{
			unit: cfg.UnitTokens, down: make([]bool, n), match: make([]int, n), loaded: make([]int, n), busy: make([]int, n),
			loads: make([]load, n), figures: make([]figure, n), rand: cfg.Rand,
		},
	}
	if d.exact {
		f.selection.batches = newBatches(&cfg)
	}
	f.initGateways(n)
	f.listLive()
	return f, nil
}

// initGateways creates each gateway's state, sharing the parts that Config.Sharing names.
func (f *Fleet) initGateways(backends int) {
	f.gateways = make([]gateway, f.cfg.Gateways)
	for i := range f.gateways {
		g := &f.gateways[i]
		g.cold = make([]uint64, backends)
		if f.design.keeps != nil {
			g.belief = newBelief(backends, f.design.keeps(&f.cfg))
		}
		if f.design.tracks != never {
			g.active = newActive(backends)
		}
		if f.cfg.Sharing >= Map {
			g.belief = f.gateways[0].belief
		}
		if f.cfg.Sharing == MapAndLoads {
			g.active = f.gateways[0].active
		}
	}
}

func (f *Fleet) listLive() {
	f.selection.live = f.selection.live[:0]
	for b, down := range f.selection.down {
		if !down {
			f.selection.live = append(f.selection.live, b)
		}
	}
}

// Tick scrapes the engines if that is due, and delivers shared loads.
func (f *Fleet) Tick(now time.Duration) {
	f.books.deliver(now)
	if f.design.scrape == 0 || f.ticked && now-f.scraped < f.design.scrape {
		return
	}
	f.ticked, f.scraped = true, now
	for b := range f.selection.figures {
		f.scrape(b)
	}
}

func (f *Fleet) scrape(backend int) {
	if f.selection.down[backend] {
		return
	}
	e := f.cfg.Engines[backend]
	f.selection.figures[backend] = figure{e.Queued(), e.KVUsage()}
}

// Route chooses a backend for a request that has come to a gateway, and books it
// there. The ticket's backend is -1 where all are down.
func (f *Fleet) Route(gateway int, r *Request, now time.Duration) *Ticket {
	t := &Ticket{Backend: none, fleet: f, gateway: gateway}
	if len(f.selection.live) == 0 {
		t.over = true
		return t
	}
	if f.design.reads > 0 {
		r = r.beginning(f.design.reads / charsPerToken / f.cfg.UnitTokens)
	}
	g := &f.gateways[gateway]
	f.fillSelection(g, gateway, r, now)
	t.Backend = f.rule.choose(&f.selection)
	f.noteColdRequest(g, t.Backend)
	if g.belief != nil {
		g.belief.note(r.Names, t.Backend, now)
	}
	t.book(r, now)
	return t
}

// fillSelection fills in the selection from the gateway's current state.
func (f *Fleet) fillSelection(g *gateway, number int, r *Request, now time.Duration) {
	q := &f.selection
	q.request, q.cold = r, g.cold
	f.books.deliver(now)
	f.books.view(number, q.loads)
	if g.active != nil {
		g.active.leading(r.Names, q.busy)
	}
	if g.belief != nil {
		g.belief.age(now)
	}
	// Routers differ in how they count a match. For a backend that is believed to hold units 1, 2
	// and 4 of a prompt, while another holds unit 3, leading gives 2, counted 3, and deepest 4.
	// truth asks the engine itself.
	switch f.design.counts {
	case nothing:
	case leading:
		g.belief.leading(r.Names, q.match)
	case counted:
		g.belief.counted(r.Names, q.match)
	case deepest:
		g.belief.deepest(r.Names, q.match)
	case truth:
		for _, b := range q.live {
			onGPU := f.cfg.Engines[b].Cached(r.Names)
			q.loaded[b] = f.cachedInTier(b, r.Names[onGPU:])
			q.match[b] = onGPU + int(float64(q.loaded[b])*(1-f.design.tierDiscount))
		}
	}
}

// cachedInTier returns how many leading units the rival sees in a backend's CPU tier.
func (f *Fleet) cachedInTier(backend int, names []uint64) int {
	e, ok := f.cfg.Engines[backend].(TieredEngine)
	if !ok || f.cfg.SharedTier && !f.design.exact {
		return 0
	}
	return e.CachedInTier(names)
}

// noteColdRequest records which backend got a request that matched no backend.
func (f *Fleet) noteColdRequest(g *gateway, backend int) {
	if !f.selection.anyMatch() {
		g.colds++
		g.cold[backend] = g.colds
	}
}

// Remove takes a backend out: it is not chosen any more. Routers that clean up
// forget what it held; its open tickets still have to be ended.
func (f *Fleet) Remove(backend int) {
	f.selection.down[backend] = true
	f.listLive()
	for i := range f.gateways {
		g := &f.gateways[i]
		g.cold[backend] = 0
		if g.belief != nil && g.belief.forgets {
			g.belief.forget(backend)
		}
	}
}

// Restore puts a backend back, with an empty cache.
func (f *Fleet) Restore(backend int) {
	f.selection.down[backend] = false
	f.listLive()
	f.scrape(backend)
}

// dynamoQueueTokens is Dynamo's --router-queue-threshold 1: the token budget of one engine step,
// which is 8,192 tokens in all profiles.
const dynamoQueueTokens = 8192

// waiter is a request in a gateway's queue.
type waiter struct {
	prefill int // tokens that the best backend lacked when the request came
	send    func()
}

// Admit calls send when the gateway is ready to Route the request. That is at once, unless the
// router has a queue: then the request waits for a later Release while every backend has more
// prefill booked than the router's threshold. The shortest prefill goes first, and the earlier one
// of two equal ones. The queue has no bound but the requests of the trace.
//
// Source: ai-dynamo/dynamo, lib/kv-router/src/scheduling/queue.rs, and policy.rs for the order
// wspt.
func (f *Fleet) Admit(gateway int, r *Request, now time.Duration, send func()) {
	g := &f.gateways[gateway]
	if f.design.queueTokens == 0 || len(g.queue) == 0 && !f.allBusy(gateway, now) {
		send()
		return
	}
	f.fillSelection(g, gateway, r, now)
	prefill := r.PromptTokens
	for _, b := range f.selection.live {
		prefill = min(prefill, f.selection.unmatched(b))
	}
	at := slices.IndexFunc(g.queue, func(w waiter) bool { return w.prefill > prefill })
	if at < 0 {
		at = len(g.queue)
	}
	g.queue = slices.Insert(g.queue, at, waiter{prefill, send})
}

// Release sends waiting requests until all backends are busy again. Call it when loads may have
// fallen.
func (f *Fleet) Release(now time.Duration) {
	for i := range f.gateways {
		g := &f.gateways[i]
		for len(g.queue) > 0 && !f.allBusy(i, now) {
			first := g.queue[0]
			g.queue = g.queue[1:]
			first.send()
		}
	}
}

// allBusy reports whether the gateway knows of too much prefill at every live backend. It is false
// where none is live, so that the request fails.
func (f *Fleet) allBusy(gateway int, now time.Duration) bool {
	q := &f.selection
	f.books.deliver(now)
	f.books.view(gateway, q.loads)
	hasRoom := func(b int) bool { return q.loads[b].prefill <= f.design.queueTokens }
	return len(q.live) > 0 && !slices.ContainsFunc(q.live, hasRoom)
}

// Ticket is one routed request. Repeated calls of its methods have no effect.
type Ticket struct {
	// Backend is where the request goes, -1 for nowhere.
	Backend int

	fleet    *Fleet
	gateway  int
	used     []int32   // its units at the backend
	load     load      // what is still booked
	partial  int       // 1 if the prompt ends in an incomplete unit, which has no name
	sequence *sequence // in the oracle's batch, nil for other rules
	tracked  bool
	begun    bool
	over     bool
}

// book enters the request into the gateway's books and counts its units. The prefill that it books
// is the tokens that the backend is not believed to have (unmatched). The oracle, whose design is
// exact, also leaves out those that open requests bring there (novel).
func (t *Ticket) book(r *Request, now time.Duration) {
	f := t.fleet
	q := &f.selection
	t.load = load{requests: 1, prompt: r.PromptTokens}
	if f.design.exact {
		t.load.prefill = q.novel(t.Backend)
		t.sequence = q.batches[t.Backend].add(r, t.load.prefill)
	} else {
		t.load.prefill = q.unmatched(t.Backend)
	}
	if a := f.gateways[t.gateway].active; a != nil {
		t.tracked = true
		t.partial = (r.PromptTokens+q.unit-1)/q.unit - len(r.Names)
		used, fresh := a.add(r.Names, t.Backend)
		t.used, t.load.blocks = used, fresh+t.partial
	}
	f.books.book(t.gateway, t.Backend, t.load, now)
}

// Begin records that the first token has come.
func (t *Ticket) Begin(now time.Duration) {
	if t.begun || t.over {
		return
	}
	t.begun = true
	if t.sequence != nil {
		t.fleet.selection.batches[t.Backend].startDecoding(t.sequence)
	}
	back := load{prefill: -t.load.prefill}
	if t.fleet.design.tracks == untilFirstToken {
		back.blocks = t.untrack()
	}
	t.settle(back, now)
}

// BeginUnseen records the first token of a non-streaming request. The oracle learns of it, and so
// does Dynamo, whose workers always stream to the frontend.
func (t *Ticket) BeginUnseen(now time.Duration) {
	if t.fleet.design.streams {
		t.Begin(now)
	}
}

// End records that the request has completed or failed.
func (t *Ticket) End(now time.Duration) {
	if t.over {
		return
	}
	t.over = true
	if t.sequence != nil {
		t.fleet.selection.batches[t.Backend].remove(t.sequence)
	}
	back := load{requests: -1, prompt: -t.load.prompt, prefill: -t.load.prefill, blocks: t.untrack()}
	t.settle(back, now)
}

// untrack stops counting the request's units, and returns the change in the backend's number of
// active units. Units that other requests also use remain.
func (t *Ticket) untrack() int {
	if !t.tracked {
		return 0
	}
	t.tracked = false
	return -t.fleet.gateways[t.gateway].active.remove(t.used) - t.partial
}

func (t *Ticket) settle(back load, now time.Duration) {
	t.load.add(back)
	t.fleet.books.book(t.gateway, t.Backend, back, now)
	t.fleet.books.deliver(now)
}
