package ledger

import (
	"cmp"
	"time"

	"kvca/state"
)

// Priorities is the length of Work.ByPriority: the highest priority, those in the middle, and the lowest.
const Priorities = 3

// Work is what a backend does for each priority, and how quickly it streams. Nodes book it only under --max-active auto, beside
// more than one priority. Releases up to 0.7.0 don't tell it.
//
// Totals only grow. In a sum over nodes they count from each node's first report, so nodes may come and go.
type Work struct {
	ByPriority [Priorities]PriorityWork
	// Events is the total of the timed streams' tokens, and Micros that of the time before each. Release 0.8.0 counts an event of
	// several tokens as one.
	Events, Micros int64
	// LogSteps is the total of a figure for each of those tokens: StepScale times the natural logarithm of the median time between
	// the tokens around it, in microseconds.
	LogSteps int64
}

// StepScale is the resolution of Work.LogSteps.
const StepScale = 1000

// PriorityWork is the part of one priority.
type PriorityWork struct {
	// Sequences are those that run. Contexts is the sum of their prompts in bytes of CBR, shared or not.
	Sequences, Contexts int64
	// Prefill is the total that was booked, in bytes of CBR.
	Prefill int64
	// Streams counts the requests that are timed, and Unstated those of them without a goal of their own.
	Streams, Unstated int64
	// Goal is the least time per token that the others have stated, or 0.
	Goal time.Duration
	// GatheredPercent is the part of their engines on which the streams are gathered, and Pause how long their conversations
	// may pause. A sum has the highest of each.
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

func (l *Ledger) sumRunningWork(s state.Slot) {
	sum := &l.row(s).memory.Work
	sum.ClearRunning()
	for _, t := range &l.holders {
		if t != nil && int(s) < len(t.memory) {
			sum.AddRunning(&t.memory[s].Work)
		}
	}
}
