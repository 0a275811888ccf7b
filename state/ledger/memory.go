package ledger

import (
	"cmp"
	"time"

	"kvca/state"
)

// Memory is what requests take of a backend's KV memory.
type Memory struct {
	// Prompts counts a prefix once, however many requests share it. Answers is what is kept free
	// for those. Both are in bytes of CBR, and only nodes with --max-active auto book them.
	Prompts, Answers int64
	// ExtraSequences is how many more sequences than requests they have, by several inputs or
	// choices.
	ExtraSequences int64
	// Prefixes lets the ledger count once what the requests of several nodes share. It is nil in a
	// sum over nodes.
	Prefixes *Prefixes
	// PendingSequences is how many sequences Load.Novel is of. LateRequests have had no output long
	// after that was due, on an engine without metrics.
	PendingSequences, LateRequests int64
	// PrefillingRanks has the bit n%64 for each data-parallel rank n with a pending sequence.
	PrefillingRanks uint64
	Work            Work
	// Models is booked only on backends that load models on demand.
	Models *ModelLoads
	// Windows is booked only on backends whose model may have sliding windows.
	Windows Windows
}

// Windows is the part of Memory.Prompts and Memory.Answers that lies within the sliding window of
// its sequence.
type Windows struct{ Prompts, Answers int64 }

// Occupancy is all that takes room on one backend, as of one moment.
type Occupancy struct {
	// Load is by the highest figures that the ledger has; see MostActive.
	Load
	Memory
	// Shared is the part of Prompts that the nodes' Prefixes make up.
	Shared int64
	// Unsized is how many of the active requests have not joined the batch, as far as this node
	// knows. Memory may lack them.
	Unsized int64
}

// MemoryBooks are the methods of Ledger that book KV memory. A router whose loads lack one of them
// books none, and only the engines' gauges then show the memory. So each implementation should
// assert this interface.
type MemoryBooks interface {
	SetMemory(id ID, m Memory)
	Occupancy(s state.BackendNumber) Occupancy
	PeersWithPrefix(s state.BackendNumber, hash uint64) int
}

var _ MemoryBooks = (*Ledger)(nil)

// MaxModels bounds the ModelLoads of one backend.
const MaxModels = 32

// ModelLoad counts one model's requests on a backend that has slots for each model.
type ModelLoad struct {
	// Key is ring.Key of the model's name.
	Key uint64
	// Requests is its part of Load.Active, and ExtraSequences its part of Memory.ExtraSequences.
	Requests, ExtraSequences int64
}

// ModelLoads lists the models that have requests on one backend. It is immutable, and nil has none.
// A request that it lacks may be of any model.
type ModelLoads []ModelLoad

// All returns the list.
func (m *ModelLoads) All() []ModelLoad {
	if m == nil {
		return nil
	}
	return *m
}

// Plus returns the list with a change of one model's counts, which may be negative. It leaves out a
// model beyond MaxModels.
func (m *ModelLoads) Plus(change ModelLoad) *ModelLoads {
	var next ModelLoads
	for _, load := range m.All() {
		if load.Key != change.Key {
			next = append(next, load)
			continue
		}
		change.Requests += load.Requests
		change.ExtraSequences += load.ExtraSequences
	}
	if change.Requests > 0 && len(next) < MaxModels {
		next = append(next, change)
	}
	if len(next) == 0 {
		return nil
	}
	return &next
}

// Except sums up all models but the one with that key.
func (m *ModelLoads) Except(key uint64) (sum ModelLoad) {
	for _, load := range m.All() {
		if load.Key != key {
			sum.Requests += load.Requests
			sum.ExtraSequences += load.ExtraSequences
		}
	}
	return sum
}

// MaxPrefixes bounds the Prefixes of one node on one backend.
const MaxPrefixes = 16

// Prefix is the beginning that many conversations have, such as a system prompt or a document.
type Prefix struct {
	// Hash is the hash of its last block.
	Hash uint64
	// Bytes is its part of Memory.Prompts, without what it shares with the prefixes before it in
	// the list.
	Bytes int64
}

// Prefixes lists those that one node's requests keep in a backend's memory. It is immutable, and
// nil has none.
type Prefixes []Prefix

// All returns the list.
func (p *Prefixes) All() []Prefix {
	if p == nil {
		return nil
	}
	return *p
}

// prefixBytes sums up the Prefixes of all nodes on one backend.
type prefixBytes struct {
	distinct int64
	repeated int64 // by so much the sum of the nodes' Memory.Prompts is too high
}

// Priorities is the length of Work.ByPriority: the highest priority, those in the middle, and the
// lowest.
const Priorities = 3

// Work is what a backend does for each priority, and how quickly it streams. Nodes book it only
// under --max-active auto, beside more than one priority.
//
// Totals only grow. In a sum over nodes they count from each node's first report, so nodes may come
// and go.
type Work struct {
	ByPriority [Priorities]PriorityWork
	// Events is the total of the timed streams' tokens, and Micros the total of the time before
	// each.
	Events, Micros int64
	// LogSteps is the total of a figure for each of those tokens: StepScale times the natural
	// logarithm of the median time between the tokens around it, in microseconds.
	LogSteps int64
}

// StepScale is the resolution of Work.LogSteps.
const StepScale = 1000

// PriorityWork is the part of one priority.
type PriorityWork struct {
	// Sequences are those that run. Contexts is the sum of their prompts in bytes of CBR, shared or
	// not.
	Sequences, Contexts int64
	// Prefill is the total that was booked, in bytes of CBR.
	Prefill int64
	// Streams counts the requests whose time per token is measured, so that lower priorities can be
	// paced to protect it. Unstated counts the ones that state no goal for that time.
	Streams, Unstated int64
	// Goal is the least time per token that the others have stated, or 0.
	Goal time.Duration
	// The router gathers such streams on some of their engines, and leaves the rest to lower
	// priorities. GatheredPercent is the part that the streams get, and Pause how long their
	// conversations may pause. A sum has the highest of each.
	GatheredPercent int64
	Pause           time.Duration
}

// AddTotals adds what a node has done between two of its reports.
func (w *Work) AddTotals(from, to *Work) {
	growth := func(from, to int64) int64 { return min(max(to-from, 0), maxContextBytes) }
	w.Events += growth(from.Events, to.Events)
	w.Micros += growth(from.Micros, to.Micros)
	w.LogSteps += growth(from.LogSteps, to.LogSteps)
	for i := range w.ByPriority {
		w.ByPriority[i].Prefill += growth(from.ByPriority[i].Prefill, to.ByPriority[i].Prefill)
	}
}

// ClearRunning leaves only the totals.
func (w *Work) ClearRunning() {
	for i, p := range w.ByPriority {
		w.ByPriority[i] = PriorityWork{Prefill: p.Prefill}
	}
}

// AddRunning adds all but the totals of one node.
func (w *Work) AddRunning(node *Work) {
	for i := range w.ByPriority {
		sum, p := &w.ByPriority[i], &node.ByPriority[i]
		sum.Sequences += min(p.Sequences, maxContextBytes)
		sum.Contexts += min(p.Contexts, maxContextBytes)
		if p.Streams == 0 {
			continue
		}
		sum.Streams += min(p.Streams, maxContextBytes)
		sum.Unstated += min(p.Unstated, maxContextBytes)
		sum.Goal = min(cmp.Or(sum.Goal, p.Goal), cmp.Or(p.Goal, sum.Goal))
		sum.GatheredPercent = max(sum.GatheredPercent, min(p.GatheredPercent, 100))
		sum.Pause = max(sum.Pause, p.Pause)
	}
}
