// Package window keeps recent traffic in steps of time, and merges the traffic of several nodes.
//
// Say status shows the last minute in steps of ten seconds. Each node counts its own requests in a
// [Ring] of six steps, and reports their sum to a peer that asks. That peer adds the reports to its
// own sum with [Merge]. A node that has stopped or restarted loses its counts, so the total also
// names the [LostNodes] of that minute.
//
// The callers say what a step holds, number the steps, and hold the lock.
package window

import (
	"encoding/json"
	"iter"
	"maps"
	"slices"
	"time"
)

// Ring has a value for each of the latest steps. It allocates nothing after New.
type Ring[T any] struct {
	slots  []slot[T]
	newest int64
}

type slot[T any] struct {
	step   int64
	isUsed bool
	value  T
}

// New returns a ring that keeps the given number of steps, including the one in progress.
func New[T any](steps int) Ring[T] { return Ring[T]{slots: make([]slot[T], steps)} }

// At returns the value in which to count what happens in a step. It is zero at first. What comes
// late counts in the newest step.
func (r *Ring[T]) At(step int64) *T {
	r.newest = max(r.newest, step)
	s := &r.slots[r.newest%int64(len(r.slots))]
	if !s.isUsed || s.step != r.newest {
		*s = slot[T]{step: r.newest, isUsed: true}
	}
	return &s.value
}

// Newest returns the highest step that At was given, or 0.
func (r *Ring[T]) Newest() int64 { return r.newest }

// Get returns the value of a step. It is nil if nothing was counted there, or the step is too old.
func (r *Ring[T]) Get(step int64) *T {
	steps := int64(len(r.slots))
	if step < 0 || step <= r.newest-steps {
		return nil
	}
	if s := &r.slots[step%steps]; s.isUsed && s.step == step {
		return &s.value
	}
	return nil
}

// ByAge yields the values of the window that ends with the step now, the newest first. That step
// has the age 0.
func (r *Ring[T]) ByAge(now int64) iter.Seq2[int, *T] {
	return func(yield func(int, *T) bool) {
		for age := range r.slots {
			if value := r.Get(now - int64(age)); value != nil && !yield(age, value) {
				return
			}
		}
	}
}

// Merge decodes each peer's report from JSON and passes it to add, in the order of the peers'
// names. add returns false, and changes nothing, for a report that is incomplete or beyond its
// bounds. Merge returns those peers, and the ones whose report is nil or malformed.
func Merge[R any](reports map[string][]byte, add func(peer string, report *R) bool) (missing []string) {
	for _, peer := range slices.Sorted(maps.Keys(reports)) {
		report := new(R)
		if json.Unmarshal(reports[peer], report) != nil || !add(peer, report) {
			missing = append(missing, peer)
		}
	}
	return missing
}

// LostNodes returns the peers whose counts for the last period are in no report, because they have
// stopped, restarted or are unreachable. It is nil for a node without peers.
type LostNodes func(period time.Duration) []string

// AddTo returns all nodes that a total over the last period lacks, sorted. silent are the peers
// that Merge has returned.
func (lost LostNodes) AddTo(silent []string, period time.Duration) []string {
	if lost == nil {
		return silent
	}
	missing := slices.Concat(silent, lost(period))
	slices.Sort(missing)
	return slices.Compact(missing)
}
