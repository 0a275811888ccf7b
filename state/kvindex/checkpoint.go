package kvindex

import (
	"sync"
	"sync/atomic"
)

// HitEnd says whether a cache hit can end with a block. Layers with linear attention or a sliding
// window can go on only from a checkpoint: a block at whose end their state was kept.
type HitEnd uint8

const (
	// EndsAnywhere is for a source that reports no checkpoints.
	EndsAnywhere HitEnd = iota
	// Checkpoint means that a hit can end with the block.
	Checkpoint
	// NoCheckpoint means that the block is of use only on the way to a later checkpoint.
	NoCheckpoint
)

// HitEndOf returns Checkpoint or NoCheckpoint.
func HitEndOf(checkpoint bool) HitEnd {
	if checkpoint {
		return Checkpoint
	}
	return NoCheckpoint
}

// checkpointBytes is what an entry of checkpoints.keys costs.
const checkpointBytes = 32

// checkpoints are the blocks of one source with which a hit can end. They are few, or else a lookup
// finds one at once, so they have a plain map beside the shards.
type checkpoints struct {
	reported atomic.Bool // since the last reset

	mu   sync.RWMutex // the last lock to be taken
	keys map[uint64]struct{}
}

// set adds or removes a checkpoint. It returns false if there is no memory for it.
func (c *checkpoints) set(key uint64, on bool, b *budget) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, was := c.keys[key]
	switch {
	case was == on:
	case was:
		delete(c.keys, key)
		b.give(checkpointBytes)
	case !b.take(checkpointBytes):
		return false
	case c.keys == nil:
		c.keys = map[uint64]struct{}{key: {}}
	default:
		c.keys[key] = struct{}{}
	}
	return true
}

func (c *checkpoints) reset(b *budget) {
	c.mu.Lock()
	defer c.mu.Unlock()
	b.give(int64(len(c.keys)) * checkpointBytes)
	c.keys = nil
	c.reported.Store(false)
}

// usable returns how many of a prompt's leading blocks a hit can cover: up to the last checkpoint.
func (c *checkpoints) usable(keys []uint64) (blocks int) {
	if !c.reported.Load() {
		return len(keys)
	}
	c.mu.RLock()
	defer c.mu.RUnlock()
	for blocks = len(keys); blocks > 0; blocks-- {
		if _, ok := c.keys[keys[blocks-1]]; ok {
			break
		}
	}
	return blocks
}

func (c *checkpoints) hitEnd(key uint64) HitEnd {
	if !c.reported.Load() {
		return EndsAnywhere
	}
	return HitEndOf(c.usable([]uint64{key}) == 1)
}

// SetCheckpoint says whether a hit can end with the block that the engine calls hash. From the
// first call until Reset, the source's hits end at checkpoints only. A checkpoint goes with its
// block, and one for a block that is not held is ignored.
func (s *Source) SetCheckpoint(hash uint64, on bool) {
	s.feed.Lock()
	defer s.feed.Unlock()
	s.mu.Lock()
	s.setCheckpointOf(hash, on)
	s.mu.Unlock()
	s.notifyWatcher()
}

// setCheckpointOf finds the key of the engine's hash in known, and sets its checkpoint. pageOne
// returns that block if the source holds it, and else nothing. The change is kept for the watcher,
// if there is one. feed and mu are held.
func (s *Source) setCheckpointOf(hash uint64, on bool) {
	position, ok := s.known.find(s.x.mix(hash))
	if !ok {
		return
	}
	var scratch [1]Held
	for _, h := range s.pageOne(s.known.val(position).key(), scratch[:0]) {
		s.setCheckpoint(h.Key, on)
		if s.watch != nil {
			h.HitEnd = s.checkpoints.hitEnd(h.Key)
			s.changes = append(s.changes, h)
		}
	}
}

// setCheckpoint sets the checkpoint of a key that the source holds. mu is held.
func (s *Source) setCheckpoint(key uint64, on bool) {
	s.checkpoints.reported.Store(true)
	if !s.checkpoints.set(key, on, &s.x.budget) {
		s.counts.dropped.Add(1)
		s.counts.partial.Store(true)
	}
}
