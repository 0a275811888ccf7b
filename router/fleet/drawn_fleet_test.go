package fleet_test

import (
	"container/heap"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/router/ticket"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/session"
)

const (
	// cacheFills is how many times the traffic of one random scenario fills the caches.
	cacheFills = 12
	// truthSamples is how many times the caches' true contents are counted during the last two
	// fills. The share that running requests take varies over time.
	truthSamples = 8
)

// text is a part of a prompt. Equal ids stand for equal content.
type text struct {
	id            uint64
	tokens, bytes int
	isReasoning   bool
}

// nameBlocks returns the hashes of a prompt's full blocks, and the ends of its texts. length
// measures a text in the unit of blockSize.
func nameBlocks(prompt []text, blockSize int, length func(text) int) (names []uint64, ends []chain.Mark) {
	hash, at := uint64(0), 0
	for _, part := range prompt {
		hash = rand.NewPCG(hash, part.id).Uint64()
		for at += length(part); len(names) < at/blockSize; {
			names = append(names, rand.NewPCG(hash, uint64(len(names))).Uint64())
		}
		ends = append(ends, chain.Mark{Hash: hash, Bytes: int64(at)})
	}
	return names, ends
}

func tokensOf(t text) int { return t.tokens }

// conversation has the texts that its client sends, and the request that its last engine built from
// them.
type conversation struct {
	key       session.Key
	sent      []text
	turnsLeft int
	// loopStart is the index in sent at which the running tool loop begins. The chat template drops
	// the reasoning before it.
	loopStart int
	due       time.Duration

	ticket     *ticket.Ticket
	request    engine.Request
	isDecoding bool
}

// dueFirst is a heap of the paused conversations, ordered by when their next turn is due.
type dueFirst []*conversation

func (h dueFirst) Len() int           { return len(h) }
func (h dueFirst) Less(i, j int) bool { return h[i].due < h[j].due }
func (h dueFirst) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *dueFirst) Push(c any)        { *h = append(*h, c.(*conversation)) }
func (h *dueFirst) Pop() (c any) {
	c, *h = (*h)[len(*h)-1], (*h)[:len(*h)-1]
	return c
}

type drawnEngine struct {
	*engine.Engine
	backend *fleet.Backend
	// latest has each conversation's last request on this engine.
	latest map[session.Key]engine.Request
	// hasFilled is set once the engine is known to have evicted a prompt.
	hasFilled bool
}

// drawnFleet runs a cacheDraw in virtual time, with conversations, a whole router, and simulated
// engines. Unlike in package sim, the router and the engines see different prompts. The router has
// the client's bytes, and an engine has the tokens of its chat template.
type drawnFleet struct {
	*routertest.Rig
	draw    *cacheDraw
	chance  *rand.Rand
	engines []*drawnEngine
	systems []text
	pausing dueFirst
	running map[uint64]*conversation
	// gap is the mean time between new conversations. fillTime is how long they take to fill the
	// caches.
	gap, fillTime time.Duration
}

func newDrawnFleet(t *testing.T, d *cacheDraw) *drawnFleet {
	f := &drawnFleet{draw: d, chance: rand.New(rand.NewPCG(d.seed, 1)), running: map[uint64]*conversation{}}
	f.Rig = routertest.NewOnMap(quiet{t}, d.engines, blockmap.Config{MaxBytes: 96 << 20, TTL: 24 * time.Hour})
	*f.Random = *rand.New(rand.NewPCG(d.seed, 2))
	f.DescribeAll(d.capacity())
	for _, b := range f.Members {
		e := &drawnEngine{Engine: engine.New(d.layout.Profile), backend: b, latest: map[session.Key]engine.Request{}}
		e.UseCheckpoints(d.layout.Checkpoints)
		if d.tier > 0 {
			e.Offload(d.tierBlocks())
		}
		f.engines = append(f.engines, e)
	}
	for range d.systems {
		f.systems = append(f.systems, f.newText(d.system, 0.3))
	}
	// mostPrefill is the largest fraction of an engine's time that prefill may take even without
	// cache hits, so that its queue cannot grow forever.
	const stepTime, mostPrefill = 10 * time.Millisecond, 0.5
	prefill := (float64(d.system+d.first) + d.turns/2*float64(d.added+d.answer)) * float64(d.layout.Profile.PerPromptToken)
	f.gap = time.Duration(d.turns * max(float64(d.answer)*float64(stepTime)/d.running, prefill/mostPrefill) / float64(d.engines))
	perConversation := float64(d.first) + d.turns*float64(d.added+d.answer)
	f.fillTime = time.Duration(float64(f.gap) * float64(d.engines) * max(d.tier, 1) * float64(d.layout.ReportedTokens()) / perConversation)
	return f
}

// quiet keeps the rig's own seed out of the log, since the scenario's seed replaces it.
type quiet struct{ *testing.T }

func (quiet) Logf(string, ...any) {}

// newText has a log-normal length, and three to five bytes for each token.
func (f *drawnFleet) newText(medianTokens int, spread float64) text {
	tokens := 1 + int(float64(medianTokens)*min(math.Exp(spread*f.chance.NormFloat64()), 4))
	return text{id: f.chance.Uint64(), tokens: tokens, bytes: int(float64(tokens) * (3 + 2*f.chance.Float64()))}
}

// play runs the scenario, and returns the mean number of tokens that an engine really holds at the
// end.
func (f *drawnFleet) play() (truth float64) {
	for at := time.Duration(0); at < cacheFills*f.fillTime; at += time.Duration(f.chance.ExpFloat64() * float64(f.gap)) {
		c := &conversation{key: session.Key(f.chance.Uint64()), due: at, turnsLeft: 1 + int(2*(f.draw.turns-1)*f.chance.Float64()+0.5)}
		c.sent = []text{f.systems[f.chance.IntN(len(f.systems))], f.newText(f.draw.first, 0.6)}
		heap.Push(&f.pausing, c)
	}
	for i := range time.Duration(truthSamples) {
		f.playUntil((cacheFills-2)*f.fillTime + 2*f.fillTime*(i+1)/truthSamples)
		for _, e := range f.engines {
			truth += float64(f.heldTokens(e)) / float64(truthSamples*len(f.engines))
		}
	}
	return truth
}

func (f *drawnFleet) playUntil(end time.Duration) {
	const scrapeEvery = time.Second
	for scraped := f.Clock; f.nextEvent() < end; {
		f.Clock = f.nextEvent()
		for _, e := range f.engines {
			e.Advance(f.Clock, func(event engine.Event) { f.handle(e, event) })
		}
		if f.Clock >= scraped+scrapeEvery {
			scraped = f.Clock
			for _, e := range f.engines {
				e.backend.SetUsage(e.KVUsage(), int64(e.Running()))
			}
		}
		for len(f.pausing) > 0 && f.pausing[0].due <= f.Clock {
			f.send(heap.Pop(&f.pausing).(*conversation))
		}
	}
}

func (f *drawnFleet) nextEvent() time.Duration {
	next := time.Duration(math.MaxInt64)
	if len(f.pausing) > 0 {
		next = f.pausing[0].due
	}
	for _, e := range f.engines {
		if at, isBusy := e.Next(); isBusy {
			next = min(next, at)
		}
	}
	return next
}

// send routes a conversation's next turn, and adds the answer to what its client will send back.
func (f *drawnFleet) send(c *conversation) {
	d := f.draw
	req := &query.Request{Model: "m", Phase: cbr.Bootstrap, Conversation: c.key}
	if len(c.sent) > 2 {
		req.Phase = cbr.FollowUp
		req.NarrowsTools = f.chance.Float64() < d.forcedTools
		req.EndsToolLoop = d.inToolLoops && f.chance.IntN(3) == 0
	}
	req.Chain, req.Marks = nameBlocks(c.sent, f.Config.BlockSize, func(t text) int { return t.bytes })
	req.Marks = withoutReasoning(req.Marks, c.sent, len(c.sent))
	req.Bytes = req.Marks[len(req.Marks)-1].Bytes
	c.ticket = f.MustRoute(req)

	if req.EndsToolLoop {
		c.loopStart = len(c.sent)
	}
	rendered := withoutReasoning(c.sent, c.sent, c.loopStart)
	if req.NarrowsTools && d.isSGLang {
		rendered[0] = text{id: ^rendered[0].id, tokens: rendered[0].tokens / 2}
	}
	answer := f.newAnswer()
	names, ends := nameBlocks(append(rendered, answer...), d.layout.Profile.BlockTokens, tokensOf)
	prompt := int(ends[len(rendered)-1].Bytes)
	blocks := prompt / d.layout.Profile.BlockTokens
	c.request = engine.Request{
		ID: f.chance.Uint64(), Blocks: names[:blocks], OutputBlocks: names[blocks:], PromptTokens: prompt, OutputTokens: int(ends[len(ends)-1].Bytes) - prompt,
	}
	e := f.engines[slices.Index(f.Members, c.ticket.Backend)]
	e.Submit(f.Clock, c.request)
	f.running[c.request.ID] = c
	e.latest[c.key] = c.request
	if !d.inToolLoops {
		answer = answer[len(answer)-1:]
	}
	c.sent = append(append(c.sent, answer...), f.newText(d.added, 0.8))
}

// withoutReasoning copies list, which has one element for each text of prompt. It omits the
// elements for reasoning among the first n texts.
func withoutReasoning[T any](list []T, prompt []text, n int) (kept []T) {
	for i, element := range list {
		if i >= n || !prompt[i].isReasoning {
			kept = append(kept, element)
		}
	}
	return kept
}

func (f *drawnFleet) newAnswer() []text {
	d := f.draw
	answer := f.newText(int(float64(d.answer)*(1-d.reasoning)), 0.6)
	if d.reasoning == 0 {
		return []text{answer}
	}
	reasoning := f.newText(int(float64(d.answer)*d.reasoning), 0.6)
	reasoning.isReasoning = true
	return []text{reasoning, answer}
}

func (f *drawnFleet) handle(e *drawnEngine, event engine.Event) {
	c := f.running[event.ID]
	switch event.Kind {
	case engine.FirstToken:
		c.ticket.Begin()
		c.isDecoding = true
		return
	case engine.Done:
		f.observe(e, c, event.CachedTokens)
		c.turnsLeft--
	case engine.Rejected: // it has outgrown the cache
		c.turnsLeft = 0
	}
	c.ticket.Close()
	c.isDecoding = false
	delete(f.running, event.ID)
	if c.turnsLeft > 0 {
		c.due = f.Clock + time.Duration(f.draw.pause*float64(f.fillTime)*math.Exp(1.2*f.chance.NormFloat64()))
		heap.Push(&f.pausing, c)
	}
}

// observe reports a response's token counts to the router. The test fails if they shrink a reported
// cache size before the engine has evicted anything.
func (f *drawnFleet) observe(e *drawnEngine, c *conversation, cached int) {
	c.ticket.Observe(int64(c.request.PromptTokens), int64(cached))
	c.ticket.ObserveOutput(int64(c.request.OutputTokens))
	size, told := e.backend.CacheTokens(), fleet.ReportedTokens(e.backend)
	if e.hasFilled || size.From != fleet.FromTraffic || size.Value >= told {
		return
	}
	for _, r := range e.latest {
		e.hasFilled = e.hasFilled || f.running[r.ID] == nil && e.cachedBlocks(r) < len(r.Blocks)-1
	}
	if !e.hasFilled {
		e.hasFilled = true
		f.Errorf("%v: a told size of %d tokens has shrunk to %d, although the engine holds all prompts", f.draw, told, size.Value)
	}
}

// cachedBlocks returns how many blocks of a request's prompt a next turn would find, if it sent the
// whole answer back.
func (e *drawnEngine) cachedBlocks(r engine.Request) int {
	all := slices.Concat(r.Blocks, r.OutputBlocks)
	return min(max(e.Cached(all), e.CachedInTier(all)), len(r.Blocks))
}

// heldTokens returns how many prompt tokens an engine holds, either for running requests or as
// reusable cache. With full attention, the result is at least the size of the GPU's pool, as the
// router assumes.
func (f *drawnFleet) heldTokens(e *drawnEngine) int {
	held := map[uint64]bool{}
	for _, r := range e.latest {
		blocks := e.cachedBlocks(r)
		if c := f.running[r.ID]; c != nil && c.isDecoding {
			blocks = len(r.Blocks)
		}
		for _, name := range r.Blocks[:blocks] {
			held[name] = true
		}
	}
	l := &f.draw.layout
	if l.Groups == 0 && f.draw.tells != tellsNothing {
		return max(len(held)*l.Profile.BlockTokens, l.Profile.KVTokens)
	}
	return len(held) * l.Profile.BlockTokens
}

// stop releases the reservations of the running requests.
func (f *drawnFleet) stop() {
	for _, c := range f.running {
		c.ticket.Close()
	}
}
