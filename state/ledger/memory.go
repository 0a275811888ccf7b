package ledger

import (
	"slices"

	"kvca/state"
)

// Memory is what requests take of a backend's KV memory.
type Memory struct {
	// Prompts counts a prefix once, however many requests share it. Answers is what is kept free for those. Both
	// are in bytes of CBR, and only nodes with --max-active auto book them.
	Prompts, Answers int64
	// ExtraSequences is how many more sequences than requests they have, by several inputs or choices.
	ExtraSequences int64
	// Prefixes lets the ledger count once what the requests of several nodes share. It is nil in a sum over nodes.
	Prefixes *Prefixes
	// PendingSequences is how many sequences Load.Novel is of. LateRequests have had no output long after that was due, on an
	// engine without metrics. Releases up to 0.7.0 tell neither.
	PendingSequences, LateRequests int64
	// PrefillingRanks has the bit n%64 for each data-parallel rank n with a pending sequence. Those releases don't tell it either.
	PrefillingRanks uint64
	Work            Work
	// Models is booked only on backends that load models on demand. Releases up to 0.8.0 tell none.
	Models *ModelLoads
}

// Occupancy is all that takes room on one backend, as of one moment.
type Occupancy struct {
	// Load is by the highest figures that the ledger has; see MostActive.
	Load
	Memory
	// Shared is the part of Prompts that the nodes' Prefixes make up.
	Shared int64
	// Unsized is how many of the active requests have not joined the batch, as far as this node knows. Memory may lack them.
	Unsized int64
}

// MemoryBooks are the methods of Ledger that book KV memory. A router whose loads lack one of them books none, and only the
// engines' gauges then show the memory. So each implementation should assert this interface.
type MemoryBooks interface {
	SetMemory(id ID, m Memory)
	Occupancy(s state.Slot) Occupancy
	PeersWithPrefix(s state.Slot, hash uint64) int
}

var _ MemoryBooks = (*Ledger)(nil)

// Occupancy returns that of slot s, over all nodes.
func (l *Ledger) Occupancy(s state.Slot) Occupancy {
	l.mu.Lock()
	defer l.mu.Unlock()
	if int(s) >= len(l.rows) {
		return Occupancy{}
	}
	r := &l.rows[s]
	o := Occupancy{Load: l.views[s], Memory: r.memory, Shared: r.prefixes.distinct}
	o.Prompts = max(o.Prompts-r.prefixes.repeated, 0)
	if r.role == Follower {
		o.Load = o.greater(at(l.holders[Self].booked, s).plus(r.reported))
	}
	o.Unsized = max(o.Active-l.batches[s].Requests, 0)
	return o
}

// SetMemory replaces this node's whole memory on the backend of one of its reservations. Requests share memory, so it is no
// sum over holds. Call it before JoinBatch and before Release. It does nothing for an unknown id.
func (l *Ledger) SetMemory(id ID, m Memory) {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.holders[Self]
	if n, ok := t.holds[id]; ok && l.isCurrent(n) {
		l.setMemory(t, n.slot, m)
		l.markChanged(n.slot)
	}
}

// SetPeerMemory replaces peer h's memory on slot s. Call it before the SetPeerBatch of the same report.
func (l *Ledger) SetPeerMemory(h Holder, s state.Slot, m Memory) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if h != Self && h < MaxHolders {
		l.setMemory(l.ensureHolder(h), s, m)
	}
}

// SentMemory returns this node's memory on slot s, as of the last call of Changes.
func (l *Ledger) SentMemory(s state.Slot) Memory {
	l.mu.Lock()
	defer l.mu.Unlock()
	return at(l.rows, s).sentMemory
}

func (l *Ledger) setMemory(t *holder, s state.Slot, m Memory) {
	m.Prompts = min(max(m.Prompts, 0), maxContextBytes)
	m.Answers = min(max(m.Answers, 0), maxContextBytes)
	m.ExtraSequences = min(max(m.ExtraSequences, 0), maxContextBytes)
	m.PendingSequences = min(max(m.PendingSequences, 0), maxContextBytes)
	m.LateRequests = min(max(m.LateRequests, 0), maxContextBytes)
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
	sum.ExtraSequences += m.ExtraSequences - was.ExtraSequences
	sum.PendingSequences += m.PendingSequences - was.PendingSequences
	sum.LateRequests += m.LateRequests - was.LateRequests
	if m.PrefillingRanks != was.PrefillingRanks {
		sum.PrefillingRanks = l.prefillingRanks(s)
	}
	if !slices.Equal(m.Models.All(), was.Models.All()) {
		sum.Models = l.sumModels(s)
	}
	if m.Work != was.Work {
		if was.Work != (Work{}) || t == l.holders[Self] {
			sum.Work.AddTotals(&was.Work, &m.Work)
		}
		l.sumRunningWork(s)
	}
	if !slices.Equal(m.Prefixes.All(), was.Prefixes.All()) {
		l.row(s).prefixes = l.sumPrefixes(s)
	}
}

func (l *Ledger) prefillingRanks(s state.Slot) (ranks uint64) {
	for _, t := range &l.holders {
		if t != nil {
			ranks |= at(t.memory, s).PrefillingRanks
		}
	}
	return ranks
}
