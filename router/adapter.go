package router

import (
	"cmp"
	"math"
	"time"

	"kvca/state/ledger"
	"kvca/state/session"
)

// An engine keeps a few LoRA adapters in memory and evicts the least recently used. It does not tell
// which, so the session table remembers where the cluster has sent each.

const (
	// defaultMaxAdapters is how many adapters an engine keeps if it does not say: SGLang's default.
	defaultMaxAdapters = 8
	// defaultAdapterSeconds is the time to load an adapter until one was measured.
	defaultAdapterSeconds = 0.25
	// maxAdapterSeconds bounds the measured time, which includes the request's wait and its prefill.
	maxAdapterSeconds = 1.0
	// evictionLoads is how many further loads it costs to evict an adapter that is in use: it comes
	// back, and evicts the next.
	evictionLoads = 2
	// adapterFade is the idle time after which an adapter counts as 37 % in use.
	adapterFade = time.Minute
)

// adapterTracker is implemented by Sessions that keep the uses of adapters, as session.Table does.
type adapterTracker interface {
	AdapterMemory(use session.Turn, places int) session.AdapterMemory
}

// adapterCost is what it costs the eligible backend i to load the request's adapter, as the bytes of CBR
// that the model computes in that time. It is 0 for a request without an adapter.
func (q *selection) adapterCost(i int, m *model) float64 {
	if q.req.Adapter == 0 {
		return 0
	}
	return q.adapterLoadCost(i, m)
}

// adapterLoadCost discounts the load itself by what requests have lost without it, so a hot adapter
// spreads once that pays. It never discounts an eviction.
func (q *selection) adapterLoadCost(i int, m *model) float64 {
	memory, tracked := q.adapterMemory(i)
	if !tracked || memory.Loaded {
		return 0
	}
	load := m.adapterLoadBytes()
	cost := max(load-float64(m.loading.forgone.Load()), 1)
	if memory.Full {
		cost += evictionLoads * load * math.Exp(-float64(max(q.now-memory.LastUse, 0))/float64(adapterFade))
	}
	return cost
}

// adapterLoadBytes is the time to load the model as an adapter, in bytes of CBR.
func (m *model) adapterLoadBytes() float64 {
	seconds := 1 / m.loading.loads.perSecond(1/defaultAdapterSeconds)
	return m.prefillSpeed().Value * min(seconds, maxAdapterSeconds)
}

// adapterMemory looks the request's adapter up on the eligible backend i. tracked is false if the
// request loads no adapter there. Caches of slots list their loaded models themselves: see loading.go.
func (q *selection) adapterMemory(i int) (memory session.AdapterMemory, tracked bool) {
	tracker, ok := q.router.cfg.Sessions.(adapterTracker)
	if !ok || q.req.Work == WorkNone || q.states[i].slotted {
		return memory, false
	}
	b := q.eligible[i]
	use := session.Turn{Key: q.req.Adapter, Slot: b.Slot, Generation: q.router.locations.Generation(b.Slot)}
	return tracker.AdapterMemory(use, cmp.Or(b.described().MaxAdapters, defaultMaxAdapters)), true
}

// noteAdapter records that the request was booked on the eligible backend i, at a score before that
// booking. The adapter counts as loaded at once, so that requests which arrive together share one load.
func (q *selection) noteAdapter(t *Ticket, i int, score float64) {
	if q.req.Adapter == 0 {
		return
	}
	memory, tracked := q.adapterMemory(i)
	if !tracked {
		return
	}
	if memory.Loaded {
		q.addForgone(t.model, score)
	} else {
		t.expectation.loads = true
		t.model.loading.forgone.Store(0)
	}
	t.recordTurn(q.req.Adapter, 0, q.now)
}

// addForgone compares the score of a request that stays with its adapter to that of a random candidate,
// as if that had the adapter too. Gains count against losses, so chance differences of load cancel out.
func (q *selection) addForgone(m *model, score float64) {
	if _, byCost := m.currentPolicy().(costPolicy); !byCost {
		return
	}
	rival := q.order.Candidates[q.router.cfg.Rand()%uint64(len(q.order.Candidates))]
	loading := q.adapterLoadCost(int(rival.Ref), m)
	if loading == 0 {
		return
	}
	rival.Cost -= loading
	order := q.order
	order.Candidates = []ledger.Candidate{rival}
	lost := float64(m.loading.forgone.Load()) + score - q.router.loads.Peek(&order).Score
	m.loading.forgone.Store(int64(min(max(lost, 0), m.adapterLoadBytes()))) // a race loses one sample
}
