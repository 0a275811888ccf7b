package ledger

import (
	"time"

	"kvca/state"
)

// maxContextBytes bounds what one hold and one peer's report may claim, so that the sum over all
// backends can't overflow.
const maxContextBytes = 1 << 40

// Batch is the requests on one backend whose contexts are known. An engine reads all contexts of
// its batch in every step. Nodes up to 0.3.0 tell no contexts, so Requests may be below Load.Active.
type Batch struct {
	Requests int64
	// ContextBytes is the sum of their contexts, in bytes of CBR.
	ContextBytes int64
}

func (b Batch) plus(o Batch) Batch {
	return Batch{b.Requests + o.Requests, b.ContextBytes + o.ContextBytes}
}

func (b Batch) minus(o Batch) Batch {
	return Batch{b.Requests - o.Requests, b.ContextBytes - o.ContextBytes}
}

// BackendLoad is all that is booked on one backend, by all nodes.
type BackendLoad struct {
	Load
	Batch
}

// Totals sum up one backend's load over time. The difference between two readings tells what a
// request had beside it.
type Totals struct {
	// ContextSeconds is the integral of all active requests' contexts, in bytes of CBR times seconds.
	// A request without a known context counts as the mean of the others.
	ContextSeconds float64
	// Novel is all prefill work that was booked, in bytes of CBR. It may wrap around.
	Novel int64
}

// batchRow is the batch of one slot over all holders, and its totals up to a time.
type batchRow struct {
	Batch
	totals Totals
	at     time.Duration
}

// JoinBatch adds one of this node's reservations to its backend's batch until it is released, with a
// context of so many bytes of CBR. It does nothing for an unknown id, or the second time.
func (l *Ledger) JoinBatch(id ID, contextBytes int64, now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.holders[Self]
	n, ok := t.holds[id]
	if !ok || n.contextBytes > 0 || !l.isCurrent(n) {
		return
	}
	l.advanceTotals(n.slot, now)
	n.contextBytes = min(max(contextBytes, 1), maxContextBytes)
	t.holds[id] = n
	l.addBatch(t, n.slot, n.batch())
	l.markChanged(n.slot)
}

// SetPeerBatch replaces peer h's part of the batch on slot s. Call it before the SetPeerLoad of the
// same report, with the zero Batch for a peer that tells none.
func (l *Ledger) SetPeerBatch(h Holder, s state.Slot, b Batch, now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if h == Self || h >= MaxHolders {
		return
	}
	t := l.ensureHolder(h)
	l.row(s)
	l.advanceTotals(s, now)
	b = Batch{min(max(b.Requests, 0), MaxHeld), min(max(b.ContextBytes, 0), maxContextBytes)}
	l.addBatch(t, s, b.minus(at(t.batches, s)))
}

// BackendLoads appends the load of each slot to dst, all as of one moment.
func (l *Ledger) BackendLoads(dst []BackendLoad, slots []state.Slot) []BackendLoad {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range slots {
		var load BackendLoad
		if int(s) < len(l.views) {
			load = BackendLoad{l.views[s], l.batches[s].Batch}
		}
		dst = append(dst, load)
	}
	return dst
}

// Totals returns the totals of slot s up to now. Release takes no time, so call Totals just before
// it: the request would otherwise not count since the last call.
func (l *Ledger) Totals(s state.Slot, now time.Duration) Totals {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.row(s)
	l.advanceTotals(s, now)
	return l.batches[s].totals
}

// advanceTotals adds the time up to now to the totals of slot s, which has a row.
func (l *Ledger) advanceTotals(s state.Slot, now time.Duration) {
	b := &l.batches[s]
	if now <= b.at {
		return
	}
	if b.Requests > 0 {
		mean := float64(b.ContextBytes) / float64(b.Requests)
		// Only counts whose changes come with a time will do. Reserve and Note change the view without one.
		active := at(l.holders[Self].batches, s).Requests + l.rows[s].reported.Active
		b.totals.ContextSeconds += mean * float64(max(active, b.Requests)) * (now - b.at).Seconds()
	}
	b.at = now
}

// addBatch adds d to a holder's part of the batch on slot s, which has a row.
func (l *Ledger) addBatch(t *holder, s state.Slot, d Batch) {
	if d == (Batch{}) {
		return
	}
	l.changeLog.add(s)
	t.batches = grown(t.batches, s)
	t.batches[s] = t.batches[s].plus(d)
	l.batches[s].Batch = l.batches[s].plus(d)
}

// clearBatches takes a holder's requests out of their batches and their memory from now on, except on the kept backends.
func (l *Ledger) clearBatches(t *holder, kept map[state.BackendNumber]bool, now time.Duration) {
	for i := range max(len(t.batches), len(t.memory), len(t.reported)) {
		if s := state.BackendNumber(i); !kept[s] {
			l.row(s)
			l.advanceTotals(s, now)
			l.addBatch(t, s, Batch{}.minus(at(t.batches, s)))
			l.setMemory(t, s, Memory{})
		}
	}
}
