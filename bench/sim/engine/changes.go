package engine

import (
	"time"
)

// ChangeKind says what a Change reports.
type ChangeKind uint8

const (
	// Stored means that a run of consecutive blocks has been cached.
	Stored ChangeKind = iota + 1
	// Removed means that blocks were evicted.
	Removed
	// Cleared means that all blocks were dropped.
	Cleared
	// OffloadStored says that one block was copied to the CPU tier (Engine.Offload).
	OffloadStored
	// OffloadRemoved says that the CPU tier evicted one block.
	OffloadRemoved
)

// Change is a change to an engine's cache content. Hitting, pinning or releasing a block is not a
// change.
type Change struct {
	Kind ChangeKind
	// Group is 0 for the full-attention layers. The groups of Checkpoints are numbered from 1, and
	// their blocks are stored one at a time.
	Group int
	// Hashes are the affected blocks. For Stored, each block is the child of the previous one. For
	// Removed, they are in eviction order. Cleared has none.
	Hashes []uint64
	// Parent is the hash of the block before the run, unless the run begins at the prompt's first
	// token.
	Parent    uint64
	HasParent bool
	// First is the index of the run's first block in the whole sequence (prompt and response).
	First int
	// Ref is the Request.Ref of the request that computed the run.
	Ref any
}

// journal collects the changes of a step.
type journal struct {
	tell    func(time.Duration, []Change)
	changes []Change
	last    *seq // the request that the last change belongs to, if that change is a Stored run
}

// stored records block i of s. It extends the last change if the block continues that run.
func (j *journal) stored(s *seq, i, promptBlocks int) {
	list, k := s.names(i, promptBlocks)
	if j.last == s && k > 0 {
		run := &j.changes[len(j.changes)-1]
		if n := len(run.Hashes); run.First+n == i {
			run.Hashes = run.Hashes[:n+1] // Hashes is a subslice of list
			return
		}
	}
	c := Change{Kind: Stored, Hashes: list[k : k+1], First: i, Ref: s.Ref, HasParent: i > 0}
	if i > 0 {
		c.Parent, _ = s.hash(i-1, promptBlocks)
	}
	j.changes, j.last = append(j.changes, c), s
}

// storedState records block i of s in a checkpoint group.
func (j *journal) storedState(s *seq, i, promptBlocks int, group uint8) {
	if j == nil {
		return
	}
	j.last = nil
	j.stored(s, i, promptBlocks)
	j.changes[len(j.changes)-1].Group = int(group)
	j.last = nil
}

func (j *journal) removed(hash uint64, group int) {
	j.last = nil
	if n := len(j.changes); n > 0 && j.changes[n-1].Kind == Removed && j.changes[n-1].Group == group {
		c := &j.changes[n-1]
		c.Hashes = append(c.Hashes, hash)
		return
	}
	j.changes = append(j.changes, Change{Kind: Removed, Group: group, Hashes: []uint64{hash}})
}

func (j *journal) cleared() {
	j.last = nil
	j.changes = append(j.changes, Change{Kind: Cleared})
}

// flush reports the changes of the step that ended at the given time.
func (j *journal) flush(at time.Duration) {
	if j == nil || len(j.changes) == 0 {
		return
	}
	j.tell(at, j.changes)
	j.forget()
}

func (j *journal) forget() {
	clear(j.changes)
	j.changes, j.last = j.changes[:0], nil
}
