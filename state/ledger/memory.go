package ledger

import "kvca/state"

// Memory is what requests take of a backend's KV memory.
type Memory struct {
	// Prompts counts a prefix once, however many requests share it, and Shared is the part that such prefixes make up.
	// Answers are the whole expected ones. All are in bytes of CBR, and only nodes with --max-active auto book them.
	Prompts, Shared, Answers int64
	// ExtraSequences is how many more sequences than requests they have, by several inputs or choices.
	ExtraSequences int64
}

// Occupancy is all that takes room on one backend, as of one moment.
type Occupancy struct {
	// Load is by the highest figures that the ledger has; see MostActive.
	Load
	Memory
	// Unsized is how many of the active requests have not joined the batch, as far as this node knows. Memory may lack them.
	Unsized int64
}

// Occupancy returns that of slot s, over all nodes.
func (l *Ledger) Occupancy(s state.Slot) Occupancy {
	l.mu.Lock()
	defer l.mu.Unlock()
	if int(s) >= len(l.rows) {
		return Occupancy{}
	}
	r := &l.rows[s]
	o := Occupancy{Load: l.views[s], Memory: r.memory}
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

// bounded returns m with each figure from 0 to its limit, whatever a peer has sent.
func (m Memory) bounded() Memory {
	m.Prompts = min(max(m.Prompts, 0), maxContextBytes)
	m.Shared = min(max(m.Shared, 0), m.Prompts)
	m.Answers = min(max(m.Answers, 0), maxContextBytes)
	m.ExtraSequences = min(max(m.ExtraSequences, 0), maxContextBytes)
	return m
}

// setMemory keeps the sum over all nodes. A balancer gives each node requests with the same popular prefixes, so only the
// node with the largest Shared adds that part. Where the nodes' prefixes differ, the engine's gauge shows the rest.
func (l *Ledger) setMemory(t *holder, s state.Slot, m Memory) {
	m = m.bounded()
	was := at(t.memory, s)
	if m == was {
		return
	}
	t.memory = grown(t.memory, s)
	t.memory[s] = m
	sum := &l.row(s).memory
	unshared := sum.unshared() + m.unshared() - was.unshared()
	if m.Shared != was.Shared {
		sum.Shared = l.mostShared(s)
	}
	sum.Prompts = unshared + sum.Shared
	sum.Answers += m.Answers - was.Answers
	sum.ExtraSequences += m.ExtraSequences - was.ExtraSequences
}

func (m Memory) unshared() int64 { return m.Prompts - m.Shared }

func (l *Ledger) mostShared(s state.Slot) (most int64) {
	for _, t := range &l.holders {
		if t != nil {
			most = max(most, at(t.memory, s).Shared)
		}
	}
	return most
}
