package sim

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"kvca/bench/sim/engine"
	"kvca/proxy/backend/health"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/room"
	"kvca/router/tables"
	"kvca/router/ticket"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

// node is the routing state of one KVCA node: its router, which works on the given load and
// location tables, and its view of the backends. It does not know whether those tables are shared
// with other nodes.
type node struct {
	cfg       nodeConfig
	router    *router.Router
	locations tables.Locations
	members   []*fleet.Backend // by number, nil where removed
	present   []*fleet.Backend // members without the nil entries: the routing candidates
	numbers   map[*fleet.Backend]int
	scraped   []engineFigures // by number, at the last scrape
	index     *nodeIndex      // the KV index; nil without KV events
}

// nodeConfig is what a node is made of.
type nodeConfig struct {
	// router includes the simulation's clock and random source.
	router         router.Config
	backends       int
	noSessions     bool
	unstreamed     bool
	prefillEngines int
	// capacity is what the engines report about their caches.
	capacity fleet.Capacity
	// weight is the weight of a backend.
	weight func(number int) float64
	// events are the engines' KV events, or nil if they are off.
	events *events
	// opened, if not nil, is called for every added backend before it can be routed to.
	opened func(*fleet.Backend)
	// closed, if not nil, is called for every backend after its removal.
	closed func(*fleet.Backend)
}

func newNode(cfg nodeConfig, loads tables.Loads, locations tables.Locations) (*node, error) {
	r, err := router.New(cfg.router, loads, locations)
	if err != nil {
		return nil, fmt.Errorf("make router: %w", err)
	}
	n := &node{
		cfg: cfg, router: r, locations: locations,
		members: make([]*fleet.Backend, cfg.backends), numbers: make(map[*fleet.Backend]int),
		scraped: make([]engineFigures, cfg.backends),
	}
	if cfg.events != nil {
		n.index = newNodeIndex(cfg.backends)
	}
	for i := range cfg.backends {
		if err := n.add(i); err != nil {
			return nil, err
		}
	}
	if cfg.events != nil {
		cfg.events.join(n)
	}
	return n, nil
}

// end unsubscribes a stopped node from the KV events.
func (n *node) end() {
	if n.cfg.events != nil {
		n.cfg.events.leave(n)
	}
}

// backendID is a backend's name, the same on every node.
func backendID(number int) string { return "backend-" + strconv.Itoa(number) }

// add adds a backend, which is healthy from the start.
func (n *node) add(number int) error {
	b, err := n.router.Add(backendID(number))
	if err != nil {
		return err
	}
	if n.cfg.opened != nil {
		n.cfg.opened(b)
	}
	b.SetStanding(fleet.Available)
	b.SetSpeed(n.cfg.weight(number))
	setRole(b, number, n.cfg.prefillEngines)
	b.Describe(n.cfg.capacity)
	n.router.SetCache(b, n.cfg.capacity.Tokens.Value, 0)
	n.members[number], n.numbers[b] = b, number
	n.list()
	if n.index == nil {
		return nil
	}
	b.SetPrecise(true)
	if err := n.index.open(number, b.Number); err != nil {
		return err
	}
	n.cfg.events.recall(n, number)
	return nil
}

// remove removes a backend. Its outstanding tickets stay valid.
func (n *node) remove(number int) {
	b := n.members[number]
	if b == nil {
		return
	}
	if n.index != nil {
		n.index.close(number)
	}
	n.members[number] = nil
	delete(n.numbers, b)
	n.router.Remove(b)
	if n.cfg.closed != nil {
		n.cfg.closed(b)
	}
	n.list()
}

func (n *node) list() {
	n.present = slices.DeleteFunc(slices.Clone(n.members), func(b *fleet.Backend) bool { return b == nil })
}

// set changes a backend's health state.
func (n *node) set(number int, s fleet.Standing) {
	if b := n.members[number]; b != nil {
		b.SetStanding(s)
	}
}

// look copies which backends are configured and which are up, as a node that starts during the run
// would discover.
func (n *node) look(servers []*server) {
	for i, v := range servers {
		switch {
		case !v.listed:
			n.remove(i)
		case !v.up:
			n.set(i, fleet.Unhealthy)
		}
	}
}

// slowStart ramps a restarted backend up to its full weight.
func (n *node) slowStart(l *loop, number int) {
	b, began := n.members[number], l.now
	if b == nil {
		return
	}
	var step func()
	step = func() {
		b.SetSpeed(n.cfg.weight(number) * health.SlowStart(l.now-began, defaultSlowStart))
		if l.now-began < defaultSlowStart {
			l.after(slowStartStep, step)
		}
	}
	step()
}

// slowStartStep is how often the backend pool updates a backend's weight.
const slowStartStep = 250 * time.Millisecond

// void forgets what the node has recorded about a backend whose cache is now empty.
func (n *node) void(number int) {
	if b := n.members[number]; b != nil {
		n.router.Void(b)
	}
}

// routerRequest builds the router's query for j.
func (n *node) routerRequest(j *job) *query.Request {
	r := routerRequest(j.request)
	r.MaySplit = true
	r.Unstreamed = n.cfg.unstreamed
	r.MaxOutputTokens = int64(j.request.MaxOutputTokens)
	r.Place = j.place
	r.Waited = n.cfg.router.Now() - j.sentAt
	if !r.Unstreamed {
		r.FirstTokenTimeout = j.timeout.Named
	}
	if !n.cfg.noSessions {
		r.Session = sessionOf(j)
		r.Conversation = j.conversation
	}
	if n.index != nil {
		r.Index = n.lookup(j.request)
	}
	for _, number := range j.tried {
		if b := n.members[number]; b != nil {
			r.Tried = append(r.Tried, b)
		}
	}
	return r
}

// route chooses a backend for j. The router's only possible error is that no backend is left to
// try.
func (n *node) route(ctx context.Context, j *job) (backend int, ticket any) {
	t, err := n.router.Route(ctx, n.routerRequest(j), n.present)
	if err != nil {
		return none, nil
	}
	return n.numbers[t.Backend], t
}

// begin and end report the first token and the end of j to the router. They need no node, since the
// ticket knows its node.
func begin(j *job) { j.ticket.(*ticket.Ticket).Begin() }

func end(j *job) {
	t := j.ticket.(*ticket.Ticket)
	if j.answered {
		t.ObserveOutput(int64(j.request.OutputTokens))
		t.Observe(int64(j.request.PromptTokens), int64(j.reported))
	}
	t.Close()
	if j.answered {
		j.closePlace()
	}
}

// These are the interval and the batch size with which a node removes expired block map entries, as
// in the product.
const (
	vacuumInterval = 250 * time.Millisecond
	vacuumStep     = 512
)

func (n *node) vacuum(now time.Duration) {
	for more := true; more; {
		_, more = n.locations.RemoveExpired(now, vacuumStep)
	}
}

// scrapeInterval is how often the backend pool reads the metrics of a healthy backend.
const scrapeInterval = time.Second

// engineFigures are an engine's counters at one scrape, from which the next scrape computes deltas.
type engineFigures struct {
	engine.Stats
	kvUsage float64
}

// scrape reads the engines' metrics, as the pool does.
func (n *node) scrape(servers []*server) {
	for number, v := range servers {
		if b := n.members[number]; b != nil && v.up {
			b.ApplyScrape(n.readMetrics(v))
		}
	}
}

// readMetrics returns what the backend pool would derive from an engine's metrics: llama.cpp's for
// a cache of slots, and otherwise vLLM's.
func (n *node) readMetrics(v *server) fleet.Scrape {
	was, now := n.scraped[v.number], engineFigures{v.Stats(), v.KVUsage()}
	n.scraped[v.number] = now
	// Queued dates from the last step, so it may count requests that are running by now.
	running, reported := int64(v.Running()), int64(min(v.Running()+v.Queued(), v.active()))
	s := fleet.Scrape{
		EngineMetrics: fleet.EngineMetrics{Known: true, Running: running, Waiting: reported - running},
		KVUsage:       now.kvUsage,
		Work:          float64(now.Started.Prompt + now.OutputTokens),
		Bypass:        reported - n.router.Sequences(n.members[v.number]),
	}
	hasRestarted := now.Started.Prompt < was.Started.Prompt || now.OutputTokens < was.OutputTokens
	if n.cfg.capacity.Kind.Value == fleet.CacheSlots || hasRestarted {
		return s
	}
	progress := room.Progress{
		Prefill:     float64(now.Started.Prompt-now.Started.Cached) - float64(was.Started.Prompt-was.Started.Cached),
		Generated:   float64(now.OutputTokens - was.OutputTokens),
		FirstTokens: float64(now.FirstTokens) - float64(was.FirstTokens),
		CacheGrowth: (now.kvUsage - was.kvUsage) * float64(n.cfg.capacity.GPUTokens),
	}
	s.CountsPrefill = now.Started.Prompt > 0
	s.ComputedTokens = max(progress.Prefill, 0)
	s.PromptsFillSteps = progress.PromptsFillSteps(float64(running))
	return s
}

// product is the product on one node: the router on a ledger and a block map of
// its own, as `kvca serve` runs it without peers.
//
// It implements the interface gateway. nodeAt, run and settle implement productNodes for the
// queues; run and settle have work to do only where a node has peers.
type product struct {
	sim    *simulation
	node   *node
	ledger *ledger.Ledger
	blocks *blockmap.Map
}

func newProduct(s *simulation) (*product, error) {
	p := &product{sim: s}
	if err := p.start(); err != nil {
		return nil, err
	}
	s.openQueues(p)
	s.loop.every(scrapeInterval, func() { p.node.scrape(s.engines.servers) })
	s.loop.every(vacuumInterval, func() { p.node.vacuum(s.loop.now) })
	return p, nil
}

// start creates a node with empty state, which knows only the configuration and which backends are
// up.
func (p *product) start() (err error) {
	cfg := &p.sim.cfg
	if p.blocks, err = blockmap.New(blockmap.Config{MaxBytes: defaultMaxIndexBytes, TTL: cfg.TTL}); err != nil {
		return fmt.Errorf("make block map: %w", err)
	}
	p.ledger = ledger.New()
	if p.node, err = newNode(p.sim.nodeConfig(0), tables.LocalLoads(p.ledger, "node-0"), p.blocks); err != nil {
		return err
	}
	p.node.router.SetMaxActive(cfg.MaxActive)
	p.node.look(p.sim.engines.servers)
	return nil
}

// nodeConfig returns the configuration of the product's node with that number, without the parts
// that a cluster adds.
func (s *simulation) nodeConfig(number int) nodeConfig {
	cfg := nodeConfig{router: s.cfg.Router, backends: s.cfg.Backends, weight: s.cfg.weightOf, events: s.events, noSessions: s.cfg.NoSessions, prefillEngines: s.cfg.PrefillEngines}
	cfg.unstreamed = s.cfg.Unstreamed
	cfg.router.Now = func() time.Duration { return s.loop.now }
	cfg.router.Rand = s.newRand(chanceNodes + number).Uint64
	cfg.router.Registerer = nil
	cfg.capacity = s.cfg.capacity()
	return cfg
}

func (p *product) route(j *job, decided decided) { decided(p.node.route(context.Background(), j)) }
func (p *product) begin(j *job)                  { begin(j) }
func (p *product) end(j *job)                    { end(j) }

func (p *product) nodeAt(int) *node        { return p.node }
func (p *product) firstLive() *node        { return p.node }
func (p *product) run(_ *job, code func()) { code() }
func (p *product) settle(*job)             {}

func (p *product) lost(backend int) { p.node.set(backend, fleet.Unhealthy) }

func (p *product) back(backend int) {
	p.node.void(backend)
	p.node.set(backend, fleet.Available)
	p.node.slowStart(&p.sim.loop, backend)
}

func (p *product) flushed(backend int) { p.node.void(backend) }

func (p *product) removed(backend int) { p.node.remove(backend) }

// added can't fail, because the backend's earlier removal has freed a backend number.
func (p *product) added(backend int) { _ = p.node.add(backend) }

func (p *product) killed(int) { p.node.end() }

// started can't fail, since the same call succeeded at the start.
func (p *product) started(_ int, ready func()) {
	_ = p.start()
	ready()
}

func (p *product) report(*Result) {}
func (p *product) close()         {}
