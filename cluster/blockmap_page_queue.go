package cluster

import (
	"math"
	"time"

	"kvca/state/blockmap"
)

// firstPageStep is how many locations of a backend are looked at first. Each further step doubles the
// sum, up to pageStep, so the old locations of many backends don't delay the new ones of a few.
const firstPageStep = 16

// pagedBackend is how far the pages of one comparison have come in one backend's locations.
type pagedBackend struct {
	*backendState
	generation uint64 // when the comparison began
	cursor     blockmap.Cursor
	passed     int           // locations looked at
	lastUsed   time.Duration // of the last of them; the end of time before the first
}

// pageQueue is a heap that has the backend with the newest unsent locations on top.
type pageQueue []*pagedBackend

// newPageQueue returns a queue in which each backend has its first step before any has its second.
// The round rotates their order, so that a limit does not always cut off the same ones.
func newPageQueue(list []*backendState, round uint64) pageQueue {
	q := make(pageQueue, len(list))
	for i := range q {
		e := list[(uint64(i)+round)%uint64(len(list))]
		q[i] = &pagedBackend{backendState: e, generation: e.generation.Load(), lastUsed: math.MaxInt64 - time.Duration(i)}
	}
	return q
}

// Len, Less, Swap, Push and Pop implement heap.Interface.
func (q pageQueue) Len() int           { return len(q) }
func (q pageQueue) Less(i, j int) bool { return q[i].lastUsed > q[j].lastUsed }
func (q pageQueue) Swap(i, j int)      { q[i], q[j] = q[j], q[i] }
func (q *pageQueue) Push(b any)        { *q = append(*q, b.(*pagedBackend)) }

func (q *pageQueue) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}
