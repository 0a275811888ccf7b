package feed

import (
	"errors"

	"kvca/proxy/kvindex/kvevent"
	"kvca/state/kvindex"
)

// applier decodes batches and applies them to the sink. It belongs to the worker.
type applier struct {
	sink        Sink
	counts      *Counts
	decoder     kvevent.Decoder
	groups      kvevent.Groups
	checkpoints kvevent.Checkpoints
	// blockSize is the largest of the main group's blocks on the GPU, in tokens; 0 before the
	// first.
	blockSize int
	// removed are hashes not yet passed to the sink, of one tier. An engine sends one event for
	// each block that it evicts, and the index removes a batch of them in half the time.
	removed []uint64
	tier    kvindex.Tier
}

// apply applies a batch completely or not at all. Events are applied in their order: removals come
// before the stores that reused the space.
//
// Only a damaged batch is not applied. The outcome cleared says that the engine has emptied its
// cache, and regrouped that the sink was emptied because its blocks were of the wrong group.
func (k *applier) apply(payload []byte) (outcome, error) {
	b, err := k.decoder.Decode(payload)
	if err != nil {
		return damaged, err
	}
	if b.Damaged > 0 {
		return damaged, errors.New(b.Problem)
	}
	for i := range b.Events {
		k.checkpoints.Learn(&b.Events[i])
	}
	result := applied
	for i := range b.Events {
		e := &b.Events[i]
		k.counts.Events++
		// Only events of the main group are applied. reset says that another group has turned out
		// to be the main one.
		apply, reset := k.groups.Filter(e)
		if reset {
			k.counts.countReset(ResetGroups)
			k.reset()
			result = regrouped
		}
		if apply && k.skipsPartial(e) {
			continue
		}
		k.checkpoints.Add(e, apply)
		if apply && k.applyEvent(e) {
			result = cleared
		}
	}
	k.flush()
	k.checkpoints.Flush(k.setCheckpoint)
	return result, nil
}

func (k *applier) setCheckpoint(hash uint64, on bool) {
	if sink, ok := k.sink.(CheckpointSink); ok {
		sink.SetCheckpoint(hash, on)
	}
}

// reset empties the sink.
func (k *applier) reset() {
	k.removed = k.removed[:0]
	k.blockSize = 0
	k.checkpoints.Reset()
	k.sink.Reset()
}

// skipsPartial reports whether an event of the main group stores only a part of a block, as vLLM
// does with --prefix-match-unit. Only a whole block shows that: if parts came first, they are
// removed from the sink, which has learned its block size from them.
func (k *applier) skipsPartial(e *kvevent.Event) bool {
	size := e.Stored.BlockSize
	if e.Kind != kvevent.Stored || e.Tier != kvindex.GPU || size == 0 {
		return false
	}
	if k.blockSize > 0 && size > k.blockSize {
		k.sink.Reset()
	}
	k.blockSize = max(k.blockSize, size)
	return size < k.blockSize
}

// applyEvent applies one event and reports whether it cleared the cache. The sink counts the events
// that it rejects.
func (k *applier) applyEvent(e *kvevent.Event) (clears bool) {
	switch e.Kind {
	case kvevent.Stored:
		k.flush()
		_ = k.sink.Store(&e.Stored)
	case kvevent.Removed:
		k.remove(e)
	case kvevent.Cleared:
		k.counts.countReset(ResetCleared)
		k.reset()
		return true
	}
	return false
}

// maxCopies bounds the copies of one block that are removed at once.
const maxCopies = 1 << 12

// remove removes one copy per hash. If the engine reports how many copies remain, it instead
// removes all copies of the blocks with none left, whatever the local count is.
func (k *applier) remove(e *kvevent.Event) {
	if len(e.Counts) != len(e.Hashes) {
		if e.Tier != k.tier {
			k.flush()
		}
		k.removed, k.tier = append(k.removed, e.Hashes...), e.Tier
		return
	}
	k.flush()
	for i, left := range e.Counts {
		if left == 0 {
			k.removeAll(e.Hashes[i:i+1], e.Tier)
		}
	}
}

// maxRemoved is how many hashes the applier keeps capacity for between batches.
const maxRemoved = 1 << 12

// flush tells the sink what was removed.
func (k *applier) flush() {
	if len(k.removed) > 0 {
		k.sink.Remove(k.removed, k.tier)
	}
	if k.removed = k.removed[:0]; cap(k.removed) > maxRemoved {
		k.removed = nil
	}
}

// removeAll removes copies of one block until the sink reports the block as unknown.
func (k *applier) removeAll(hash []uint64, t kvindex.Tier) {
	for range maxCopies {
		if k.sink.Remove(hash, t) > 0 {
			return
		}
	}
}
