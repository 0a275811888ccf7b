package ledger

import (
	"slices"
	"time"

	"kvca/state"
)

// Batch is the requests on one backend whose contexts are known. An engine reads all contexts of
// its batch in every step. Requests may be below Load.Active.
type Batch struct {
	Requests int64
	// ContextBytes is the sum of their contexts, in bytes of CBR.
	ContextBytes int64
}

// maxContextBytes bounds what one hold and one peer's report may claim, so that the sum over all
// backends can't overflow.
const maxContextBytes = 1 << 40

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

// Totals sum up one backend's load over time. The difference between two readings shows what ran
// beside a request.
type Totals struct {
	// ContextSeconds is the integral of all active requests' contexts, in bytes of CBR times
	// seconds. A request without a known context counts as the mean of the others.
	ContextSeconds float64
	// Novel is all prefill work that was booked, in bytes of CBR. It may wrap around.
	Novel int64
}

// batchRow is the batch of one backend over all holders, and its totals up to a time.
type batchRow struct {
	Batch
	totals Totals
	at     time.Duration
}

// JoinBatch adds one of this node's reservations to its backend's batch until it is released, with
// a context of the given number of bytes of CBR. It does nothing for an unknown id, or the second
// time.
func (l *Ledger) JoinBatch(id ID, contextBytes int64, now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.holders[Self]
	n, ok := t.holds[id]
	if !ok || n.contextBytes > 0 || !l.isCurrent(n) {
		return
	}
	l.advanceTotals(n.number, now)
	n.contextBytes = min(max(contextBytes, 1), maxContextBytes)
	t.holds[id] = n
	l.addBatch(t, n.number, n.batch())
	l.markChanged(n.number)
}

// SetPeerBatch replaces peer h's part of the batch on backend s. Call it before the SetPeerLoad of
// the same report, with the zero Batch for a peer that reports none.
func (l *Ledger) SetPeerBatch(h Holder, s state.BackendNumber, b Batch, now time.Duration) {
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

// BackendLoads appends the load of each backend to dst, all as of one moment.
func (l *Ledger) BackendLoads(dst []BackendLoad, numbers []state.BackendNumber) []BackendLoad {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range numbers {
		var load BackendLoad
		if int(s) < len(l.views) {
			load = BackendLoad{l.views[s], l.batches[s].Batch}
		}
		dst = append(dst, load)
	}
	return dst
}

// Totals returns the totals of backend s up to now. Release takes no time argument, so call Totals
// just before it: the request would otherwise not count since the last call.
func (l *Ledger) Totals(s state.BackendNumber, now time.Duration) Totals {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.row(s)
	l.advanceTotals(s, now)
	return l.batches[s].totals
}

// advanceTotals adds the time up to now to the totals of backend s, which has a row.
func (l *Ledger) advanceTotals(s state.BackendNumber, now time.Duration) {
	b := &l.batches[s]
	if now <= b.at {
		return
	}
	if b.Requests > 0 {
		mean := float64(b.ContextBytes) / float64(b.Requests)
		// The integral needs counts whose changes come with a time. l.views has none: a reservation
		// or an owner's message changes it without passing the time.
		active := at(l.holders[Self].batches, s).Requests + l.rows[s].reported.Active
		b.totals.ContextSeconds += mean * float64(max(active, b.Requests)) * (now - b.at).Seconds()
	}
	b.at = now
}

// addBatch adds d to a holder's part of the batch on backend s, which has a row.
func (l *Ledger) addBatch(t *holder, s state.BackendNumber, d Batch) {
	if d == (Batch{}) {
		return
	}
	l.changeLog.add(s)
	t.batches = grown(t.batches, s)
	t.batches[s] = t.batches[s].plus(d)
	l.batches[s].Batch = l.batches[s].plus(d)
}

// clearBatches takes a holder's requests out of their batches and their memory from now on, except
// on the kept backends.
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

// Occupancy returns the occupancy of backend s, over all nodes.
func (l *Ledger) Occupancy(s state.BackendNumber) Occupancy {
	l.mu.Lock()
	defer l.mu.Unlock()
	if int(s) >= len(l.rows) {
		return Occupancy{}
	}
	r := &l.rows[s]
	o := Occupancy{Load: l.views[s], Memory: r.memory, Shared: r.prefixes.distinct}
	o.Prompts = max(o.Prompts-r.prefixes.repeated, 0)
	// Another node owns the backend, and the view may rest on its last word. This node's holds and
	// the peers' own reports may add up to more.
	if r.role == Follower {
		o.Load = o.greater(at(l.holders[Self].booked, s).plus(r.reported))
	}
	o.Unsized = max(o.Active-l.batches[s].Requests, 0)
	return o
}

// SetMemory replaces this node's whole memory on the backend of one of its reservations. Requests
// share memory, so it is no sum over holds. Call it before JoinBatch and before Release. It does
// nothing for an unknown id.
func (l *Ledger) SetMemory(id ID, m Memory) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.holders[Self]
	if n, ok := t.holds[id]; ok && l.isCurrent(n) {
		l.setMemory(t, n.number, m)
		l.markChanged(n.number)
	}
}

// SetPeerMemory replaces peer h's memory on backend s. Call it before the SetPeerBatch of the same
// report.
func (l *Ledger) SetPeerMemory(h Holder, s state.BackendNumber, m Memory) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if h != Self && h < MaxHolders {
		l.setMemory(l.ensureHolder(h), s, m)
	}
}

// SentMemory returns this node's memory on backend s, as of the last call of Changes.
func (l *Ledger) SentMemory(s state.BackendNumber) Memory {
	l.mu.Lock()
	defer l.mu.Unlock()
	return at(l.rows, s).sentMemory
}

func (l *Ledger) setMemory(t *holder, s state.BackendNumber, m Memory) {
	m.Prompts = min(max(m.Prompts, 0), maxContextBytes)
	m.Answers = min(max(m.Answers, 0), maxContextBytes)
	m.ExtraSequences = min(max(m.ExtraSequences, 0), maxContextBytes)
	m.PendingSequences = min(max(m.PendingSequences, 0), maxContextBytes)
	m.LateRequests = min(max(m.LateRequests, 0), maxContextBytes)
	m.Windows.Prompts = min(max(m.Windows.Prompts, 0), maxContextBytes)
	m.Windows.Answers = min(max(m.Windows.Answers, 0), maxContextBytes)
	was := at(t.memory, s)
	if m == was {
		return
	}
	t.memory = grown(t.memory, s)
	t.memory[s] = m
	l.changeLog.add(s)
	sum := &l.row(s).memory
	sum.Prompts += m.Prompts - was.Prompts
	sum.Answers += m.Answers - was.Answers
	sum.Windows.Prompts += m.Windows.Prompts - was.Windows.Prompts
	sum.Windows.Answers += m.Windows.Answers - was.Windows.Answers
	sum.ExtraSequences += m.ExtraSequences - was.ExtraSequences
	sum.PendingSequences += m.PendingSequences - was.PendingSequences
	sum.LateRequests += m.LateRequests - was.LateRequests
	l.raisePeak(s)
	if m.PrefillingRanks != was.PrefillingRanks {
		sum.PrefillingRanks = l.prefillingRanks(s)
	}
	if !slices.Equal(m.Models.All(), was.Models.All()) {
		sum.Models = l.sumModels(s)
	}
	if m.Work != was.Work {
		// Work has totals that only grow, such as the tokens streamed, and counts of what runs. The
		// totals grow by each report's increase, so a peer's first report only sets the base. The
		// counts are summed again.
		if was.Work != (Work{}) || t == l.holders[Self] {
			sum.Work.AddTotals(&was.Work, &m.Work)
		}
		l.sumRunningWork(s)
	}
	if !slices.Equal(m.Prefixes.All(), was.Prefixes.All()) {
		l.row(s).prefixes = l.sumPrefixes(s)
	}
}

func (l *Ledger) prefillingRanks(s state.BackendNumber) (ranks uint64) {
	for _, t := range &l.holders {
		if t != nil {
			ranks |= at(t.memory, s).PrefillingRanks
		}
	}
	return ranks
}

// sumModels adds up the ModelLoads of all nodes on backend s.
func (l *Ledger) sumModels(s state.BackendNumber) (sum *ModelLoads) {
	for _, t := range &l.holders {
		if t == nil {
			continue
		}
		for _, load := range at(t.memory, s).Models.All() {
			load.Requests = min(max(load.Requests, 0), MaxHeld)
			load.ExtraSequences = min(max(load.ExtraSequences, 0), maxContextBytes)
			sum = sum.Plus(load)
		}
	}
	return sum
}

// PeersWithPrefix returns how many other nodes run requests on backend s that begin with the prefix
// of that hash.
func (l *Ledger) PeersWithPrefix(s state.BackendNumber, hash uint64) (peers int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	isWanted := func(p Prefix) bool { return p.Hash == hash }
	for h, t := range &l.holders {
		if t != nil && Holder(h) != Self && slices.ContainsFunc(at(t.memory, s).Prefixes.All(), isWanted) {
			peers++
		}
	}
	return peers
}

func (l *Ledger) sumPrefixes(s state.BackendNumber) (sum prefixBytes) {
	seen := make(map[uint64]bool)
	for _, t := range &l.holders {
		if t == nil {
			continue
		}
		for _, p := range at(t.memory, s).Prefixes.All() {
			if bytes := min(max(p.Bytes, 0), maxContextBytes); seen[p.Hash] {
				sum.repeated += bytes
			} else {
				sum.distinct += bytes
			}
			seen[p.Hash] = true
		}
	}
	return sum
}

func (l *Ledger) sumRunningWork(s state.BackendNumber) {
	sum := &l.row(s).memory.Work
	sum.ClearRunning()
	for _, t := range &l.holders {
		if t != nil && int(s) < len(t.memory) {
			sum.AddRunning(&t.memory[s].Work)
		}
	}
}
