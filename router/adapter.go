package router

import (
	"cmp"
	"math"
	"time"

	"kvca/router/internal/cost"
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
	// adapterFade is the idle time after which an adapter counts as 37 % in use.
	adapterFade = time.Minute
)

// adapterTracker is implemented by Sessions that keep the uses of adapters, as session.Table does.
type adapterTracker interface {
	AdapterMemory(use session.Turn, places int) session.AdapterMemory
}

// adapterLoad says what the eligible backend i has to load for the request's adapter.
func (q *selection) adapterLoad(i int, m *model) cost.Load {
	memory, tracked := q.adapterMemory(i)
	if !tracked || memory.Loaded {
		return cost.Load{}
	}
	load := cost.Load{Seconds: m.adapterSeconds()}
	if memory.Full {
		load.Evicts = math.Exp(-float64(max(q.now-memory.LastUse, 0)) / float64(adapterFade))
	}
	return load
}

// adapterSeconds is the time to load the model as an adapter.
func (m *model) adapterSeconds() float64 {
	return min(m.LoadSeconds.Or(defaultAdapterSeconds), maxAdapterSeconds)
}

// adapterMemory looks the request's adapter up on the eligible backend i. tracked is false if the
// request loads no adapter there. Caches of slots list their loaded models themselves: see loading.go.
func (q *selection) adapterMemory(i int) (memory session.AdapterMemory, tracked bool) {
	tracker, ok := q.router.cfg.Sessions.(adapterTracker)
	if !ok || q.req.Adapter == 0 || q.req.Work == WorkNone || q.states[i].slotted {
		return memory, false
	}
	b := q.eligible[i]
	use := session.Turn{Key: q.req.Adapter, Slot: b.Slot, Generation: q.router.locations.Generation(b.Slot)}
	return tracker.AdapterMemory(use, cmp.Or(b.described().MaxAdapters, defaultMaxAdapters)), true
}

// noteAdapter records that the request was booked on the eligible backend i, at a score before that
// booking. The adapter counts as loaded at once, so that requests which arrive together share one load.
func (q *selection) noteAdapter(t *Ticket, i int, score float64) {
	memory, tracked := q.adapterMemory(i)
	if !tracked {
		return
	}
	if memory.Loaded {
		q.addForgone(t.model, score)
	} else {
		t.expectation.loads = true
		t.model.Forgone.Store(0)
	}
	t.recordTurn(q.req.Adapter, 0, q.now)
}

// addForgone compares the score of a request that stays with its adapter to that of a random candidate,
// as if that had the adapter too. Gains count against losses, so chance differences of load cancel out.
func (q *selection) addForgone(m *model, score float64) {
	if _, byCost := m.currentPolicy().(costPolicy); !byCost || !q.priced() {
		return
	}
	rival := q.order.Candidates[q.router.cfg.Rand()%uint64(len(q.order.Candidates))]
	loading := q.prices.Loading(int(rival.Ref))
	if loading == 0 {
		return
	}
	rival.Cost -= loading
	rival.MaxActive = 0 // it may have become full, and would then have no score
	order := q.order
	order.Candidates = []ledger.Candidate{rival}
	lost := float64(m.Forgone.Load()) + score - q.router.loads.Peek(&order).Score
	m.Forgone.Store(int64(min(max(lost, 0), m.adapterSeconds()*q.input.Model.PrefillRate))) // a race loses one sample
}
