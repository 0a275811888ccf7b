package kvindex

import (
	"math"

	"kvca/state"
	"kvca/state/enginehash"
)

// Remove takes one copy of each block from a tier, and returns how many of them
// the source did not have there. A block is held as long as a copy is left.
func (s *Source) Remove(hashes []uint64, t Tier) (unknown int) {
	s.feed.Lock()
	defer s.feed.Unlock()
	t = min(t, Remote)
	s.mu.Lock()
	for i, hash := range hashes {
		if i%batch == 0 {
			s.prefetch(hashes[i:min(i+batch, len(hashes))], nil, 0)
		}
		if !s.removeCopy(s.x.mix(hash), t) {
			unknown++
		}
	}
	s.mu.Unlock()
	s.counts.unknown.Add(uint64(unknown))
	s.x.sweep(sweepStep + sweepPerBlock*len(hashes))
	s.notifyWatcher()
	return unknown
}

func (s *Source) removeCopy(hash uint64, t Tier) bool {
	place, ok := s.known.find(hash)
	if !ok {
		return false
	}
	k := s.known.val(place)
	n, key := k.copies.of(t), k.key()
	if n == 0 {
		return false
	}
	k.copies = k.copies.set(t, n-1)
	gone, changes := k.copies == 0, len(s.changes)
	if gone {
		s.known.remove(place)
		s.known.shrinkStep()
	}
	if n == 1 && key != 0 && !s.decref(keyTier{key, t}) {
		if _, ok := s.changeTiers(key, ^(uint8(1) << t), 0, 0); !ok {
			s.dropForMemory(key)
		}
	}
	if gone && s.watch != nil && len(s.changes) == changes {
		// Another hash may still hold the key, and a running Page may have passed that one.
		s.changes = s.pageOne(key, s.changes)
	}
	return true
}

// dropForMemory counts a key that was dropped because there was no memory to record its remaining
// tiers.
func (s *Source) dropForMemory(key uint64) {
	s.releaseAll(key)
	s.counts.dropped.Add(1)
	s.counts.partial.Store(true)
}

// Forget removes a prompt's blocks from a token on, after an answer has shown that the engine
// evicted them. The next Store adds them again.
func (s *Source) Forget(p *Prompt, fromTokens int) { s.forget(p, fromTokens, math.MaxUint64) }

// forget is Forget, unless the source has stored anything since Index.stores had the value asOf.
func (s *Source) forget(p *Prompt, fromTokens int, asOf uint64) {
	size := int(s.blockSize.Load())
	if size == 0 {
		return
	}
	from := min(max(fromTokens, 0), len(p.Tokens)) / size
	keys := s.x.keys(p, size, s.origin.Named, s.fingerprint)
	s.feed.Lock()
	defer s.feed.Unlock()
	if int(s.blockSize.Load()) != size || from >= len(keys) || s.lastStore.Load() > asOf {
		return
	}
	s.mu.Lock()
	for _, key := range keys[from:] {
		if before, _ := s.changeTiers(key, 0, 0, 0); before != 0 {
			s.releaseAll(key)
		}
	}
	s.mu.Unlock()
	s.notifyWatcher()
}

// keys are those of all full blocks of a prompt.
func (x *Index) keys(p *Prompt, blockSize int, c *enginehash.Chain, fingerprint uint64) []uint64 {
	if c != nil {
		hashes := c.Append(nil, enginePrompt(p), blockSize)
		for i, h := range hashes {
			hashes[i] = keyOfEngineHash(x.key, h, fingerprint)
		}
		return hashes
	}
	n := len(p.Tokens) / blockSize
	keys := make([]uint64, n)
	k := keyer{key: x.key}
	k.root(blockSize, p.LoRA, p.Salt)
	e := extras{media: p.Media, blockSize: blockSize}
	for i := range keys {
		keys[i] = k.next(p.Tokens[i*blockSize:(i+1)*blockSize], e.next())
	}
	return keys
}

// Forget is Source.Forget for the live source of a backend's rank.
func (x *Index) Forget(s state.Slot, rank int, p *Prompt, fromTokens int) {
	if found := x.liveSource(s, rank); found != nil {
		found.Forget(p, fromTokens)
	}
}

// ForgetStale is Forget for blocks that the lookup r has found. It does nothing if the source has
// stored blocks since. Those may be the same ones, computed again, and no later event would bring them back.
func (x *Index) ForgetStale(r *Result, s state.Slot, rank int, p *Prompt, fromTokens int) {
	if found := x.liveSource(s, rank); found != nil {
		found.forget(p, fromTokens, r.asOf)
	}
}

func (x *Index) liveSource(s state.Slot, rank int) (found *Source) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, o := range x.ids.holders {
		if o != nil && o.live && o.origin.Slot == s && o.origin.Rank == rank {
			found = o
		}
	}
	return found
}
