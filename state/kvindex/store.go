package kvindex

import (
	"math"

	"kvca/state"
	"kvca/state/enginehash"
)

// Store takes blocks that the source holds now.
//
// It returns nil if all blocks were accepted. An event without tokens and block size, as offloading
// connectors send, adds its tier to the blocks that are known and skips the others. The errors are
// ErrOrphan if the key of the block before is unknown, ErrSpan if the tokens don't match the number
// of blocks, ErrBlockSize, ErrFull if memory ran out, and ErrClosed.
func (s *Source) Store(e *Stored) error {
	s.x.blocks.prepare()
	s.feed.Lock()
	defer s.feed.Unlock()
	s.lastStore.Store(s.x.stores.Add(1))
	s.mu.Lock()
	err := s.store(e)
	s.mu.Unlock()
	s.x.sweep(sweepStep + sweepPerBlock*len(e.Hashes))
	s.notifyWatcher()
	return err
}

// run is a store event, together with how its new blocks get their keys.
type run struct {
	*Stored
	tier Tier
	kind runKind
	size int // tokens a block
}

type runKind uint8

const (
	chained      runKind = iota // keys come from tokens
	byEngineHash                // keys come from the engine's hashes
	unindexable                 // new blocks can't be indexed, but are known
	tierOnly                    // only tiers of known blocks
)

func (s *Source) store(e *Stored) error {
	if s.closed {
		return ErrClosed
	}
	r := run{Stored: e, tier: min(e.Tier, Remote)}
	err := s.classifyRun(&r)
	if err == ErrOrphan {
		s.counts.orphans.Add(uint64(len(e.Hashes)))
		return err
	}
	for i := range e.Hashes {
		if i%batch == 0 {
			s.prefetch(e.Hashes[i:min(i+batch, len(e.Hashes))], &r, i)
		}
		if !s.storeBlock(&r, i) && !s.sweepAndStore(&r, i) {
			s.counts.dropped.Add(uint64(len(e.Hashes) - i))
			s.counts.partial.Store(true)
			return ErrFull
		}
	}
	return err
}

// sweepAndStore retries a block after freeing memory of retired sources.
func (s *Source) sweepAndStore(r *run, i int) bool {
	if s.x.sweeper.due.Load() == 0 {
		return false
	}
	s.x.sweep(sweepWhenFull)
	return s.storeBlock(r, i)
}

// classifyRun decides what an event's new blocks are, and begins their chain.
func (s *Source) classifyRun(r *run) error {
	n, size := len(r.Hashes), int(s.blockSize.Load())
	named := s.origin.Named != nil
	r.kind = unindexable
	switch {
	case len(r.Tokens) == 0 && (named || r.BlockSize == 0):
		if r.kind = tierOnly; named {
			r.kind = byEngineHash
		}
		if r.BlockSize != 0 && r.BlockSize != size {
			r.kind = unindexable
			return ErrBlockSize
		}
		return nil
	case r.BlockSize < 0 || r.BlockSize > MaxBlockSize:
		return ErrBlockSize
	case len(r.Tokens) != n*r.BlockSize:
		return ErrSpan
	case size != 0 && r.BlockSize != size:
		return ErrBlockSize
	}
	r.size = r.BlockSize
	if named {
		r.kind = byEngineHash
		return nil
	}
	if !s.beginChain(r) {
		return ErrOrphan
	}
	if r.kind = chained; size == 0 && n > 0 {
		s.blockSize.Store(int64(r.BlockSize))
		s.x.publishView()
	}
	return nil
}

// beginChain puts the key before a run's first block into the keyer; false where it is
// not known.
func (s *Source) beginChain(r *run) bool {
	if !r.HasParent {
		s.keyer.root(r.BlockSize, r.LoRA, r.Salt)
		return true
	}
	position, ok := s.known.find(s.x.mix(r.Parent))
	if !ok {
		return false
	}
	s.keyer.last = s.known.val(position).key()
	return s.keyer.last != 0
}

// storeBlock adds one copy of the i-th block; false where there is no memory for it.
func (s *Source) storeBlock(r *run, i int) bool {
	hash, room := s.x.mix(r.Hashes[i]), s.known.reserve()
	position, ok := s.known.find(hash)
	if ok {
		return s.storeCopy(r, i, s.known.val(position))
	}
	if r.kind == tierOnly {
		s.counts.skipped.Add(1)
		return true
	}
	last := s.keyer.last
	k := knownBlock{copies: refcounts(0).set(r.tier, 1)}
	k.setKey(s.keyOf(r, i))
	if !room || !s.known.insert(position, hash, k) {
		s.keyer.last = last
		return false
	}
	if r.kind == unindexable {
		s.counts.skipped.Add(1)
		return true
	}
	before, ok := s.addTiers(k.key(), 1<<r.tier, r.sample(i))
	if ok && before>>r.tier&1 != 0 {
		ok = s.incref(keyTier{k.key(), r.tier})
	}
	if !ok {
		s.known.remove(position)
		s.keyer.last = last
	}
	return ok
}

// storeCopy adds one copy of a block that is known.
func (s *Source) storeCopy(r *run, i int, k *knownBlock) bool {
	had, bit := k.copies.of(r.tier), uint8(1)<<r.tier
	if k.key() == 0 {
		if r.kind != chained && r.kind != byEngineHash {
			k.copies = k.copies.set(r.tier, had+1)
			return true
		}
		return s.indexKnownBlock(r, i, k)
	}
	s.keyer.last = k.key()
	before, ok := s.addTiers(k.key(), bit, r.sample(i))
	switch {
	case !ok:
		return false
	case before&bit == 0:
		had = 0 // what it had before is forgotten
	case had == 0 && !s.incref(keyTier{k.key(), r.tier}):
		return false
	}
	k.copies = k.copies.set(r.tier, had+1)
	return true
}

// indexKnownBlock indexes a block that was known by name only.
func (s *Source) indexKnownBlock(r *run, i int, k *knownBlock) bool {
	last := s.keyer.last
	key, copies := s.keyOf(r, i), k.copies.set(r.tier, k.copies.of(r.tier)+1)
	before, ok := s.addTiers(key, copies.tiers(), r.sample(i))
	for t := range Tier(Tiers) {
		if ok && before&copies.tiers()>>t&1 != 0 {
			ok = s.incref(keyTier{key, t})
		}
	}
	if !ok {
		s.keyer.last = last
		return false
	}
	k.setKey(key)
	k.copies = copies
	return true
}

// keyOf computes the key of the i-th block; 0 for one that can't be indexed.
func (s *Source) keyOf(r *run, i int) uint64 {
	switch r.kind {
	case byEngineHash:
		return keyOfEngineHash(s.x.key, r.Hashes[i], s.fingerprint)
	case chained:
		if next := s.prefetcher.next[i%batch]; next.key != 0 && next.last == s.keyer.last {
			s.keyer.last = next.key
			return next.key
		}
		extra := uint64(0)
		if i < len(r.Extras) {
			extra = r.Extras[i]
		}
		return s.keyer.next(r.Tokens[i*r.size:(i+1)*r.size], extra)
	}
	return 0
}

// sample is the first two tokens of the i-th block, where it has them.
func (r *run) sample(i int) uint64 {
	var first, second uint32
	if r.size > 0 && r.kind != unindexable {
		first = r.Tokens[i*r.size]
		if r.size > 1 {
			second = r.Tokens[i*r.size+1]
		}
	}
	return packSample(first, second)
}

// addTiers adds tiers in which the source holds a key.
func (s *Source) addTiers(key uint64, tiers uint8, sample uint64) (before uint8, ok bool) {
	return s.changeTiers(key, 0xf, tiers, sample)
}

// changeTiers changes the tiers in which the source holds a key to before&keep | add, and notes the
// change for the watcher. Tiers are sets with a bit for each. ok is false if memory ran out: a
// change that only adds tiers is then skipped, and any other removes the key from the source.
func (s *Source) changeTiers(key uint64, keep, add uint8, sample uint64) (before uint8, ok bool) {
	shard, hash := s.x.shardOf(key)
	shard.mu.Lock()
	before, after, ok := shard.setHolder(hash, s.id, keep, add, sample)
	shard.mu.Unlock()
	if before == after {
		return before, ok
	}
	switch {
	case before == 0:
		s.counts.blocks.Add(1)
	case after == 0:
		s.counts.blocks.Add(-1)
		if s.checkpoints.reported.Load() {
			s.checkpoints.set(key, false, &s.x.budget)
		}
	}
	if s.watch != nil {
		s.changes = append(s.changes, Held{Key: key, Tiers: after, Sample: unpackSample(sample), HitEnd: s.checkpoints.hitEnd(key)})
	}
	return before, ok
}

// incref counts a further engine hash that maps to the same key and tier.
func (s *Source) incref(h keyTier) bool {
	if s.extraRefs[h] == 0 {
		if !s.x.budget.take(keyTierBytes) {
			return false
		}
		if s.extraRefs == nil {
			s.extraRefs = make(map[keyTier]uint32)
		}
	}
	s.extraRefs[h]++
	return true
}

// decref undoes one incref. It returns false if there was none.
func (s *Source) decref(h keyTier) bool {
	switch s.extraRefs[h] {
	case 0:
		return false
	case 1:
		s.release(h)
	default:
		s.extraRefs[h]--
	}
	return true
}

func (s *Source) release(h keyTier) {
	if _, ok := s.extraRefs[h]; ok {
		delete(s.extraRefs, h)
		s.x.budget.give(keyTierBytes)
	}
}

func (s *Source) releaseAll(key uint64) {
	for t := range Tier(Tiers) {
		s.release(keyTier{key, t})
	}
}

// Put applies a peer's updates: it sets the tiers in which the source holds each key, 0 for none. A
// source is fed by Put or by Store and Remove, not by both. Blocks of another size than the
// source's are skipped; Reset makes it learn a new one.
func (s *Source) Put(h []Held, blockSize int) {
	s.x.blocks.prepare()
	s.feed.Lock()
	defer s.feed.Unlock()
	s.lastStore.Store(s.x.stores.Add(1))
	s.mu.Lock()
	s.put(h, blockSize)
	s.mu.Unlock()
	s.x.sweep(sweepStep + sweepPerBlock*len(h))
	s.notifyWatcher()
}

func (s *Source) put(h []Held, blockSize int) {
	if s.closed || len(h) == 0 {
		return
	}
	size := int(s.blockSize.Load())
	// A source with known blocks is fed by Store, and takes nothing from Put.
	if blockSize < 1 || blockSize > MaxBlockSize || size != 0 && size != blockSize || s.known.n > 0 {
		s.counts.skipped.Add(uint64(len(h)))
		return
	}
	if s.keyed = true; size == 0 {
		s.blockSize.Store(int64(blockSize))
		s.x.publishView()
	}
	for i := range h {
		if i%batch == 0 {
			s.prefetchKeys(h[i:min(i+batch, len(h))])
		}
		if !s.putOne(&h[i]) {
			s.counts.dropped.Add(1)
			s.counts.partial.Store(true)
		}
	}
}

func (s *Source) putOne(h *Held) bool {
	tiers, sample := h.Tiers&(1<<Tiers-1), packSample(h.Sample[0], h.Sample[1])
	key := nonZero(h.Key)
	_, ok := s.changeTiers(key, 0, tiers, sample)
	if !ok && s.x.sweeper.due.Load() > 0 {
		s.x.sweep(sweepWhenFull)
		_, ok = s.changeTiers(key, 0, tiers, sample)
	}
	if ok && tiers != 0 && (h.HitEnd != EndsAnywhere || s.checkpoints.reported.Load()) {
		s.setCheckpoint(key, h.HitEnd == Checkpoint)
	}
	return ok
}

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
	position, ok := s.known.find(hash)
	if !ok {
		return false
	}
	k := s.known.val(position)
	n, key := k.copies.of(t), k.key()
	if n == 0 {
		return false
	}
	k.copies = k.copies.set(t, n-1)
	gone, changes := k.copies == 0, len(s.changes)
	if gone {
		s.known.remove(position)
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

// Forget removes a prompt's blocks from a token on, after a response has shown that the engine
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

// keys are the keys of all full blocks of a prompt.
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
func (x *Index) Forget(s state.BackendNumber, rank int, p *Prompt, fromTokens int) {
	if found := x.liveSource(s, rank); found != nil {
		found.Forget(p, fromTokens)
	}
}

// ForgetStale is Forget for blocks that the lookup r has found. It does nothing if the source has
// stored blocks since. Those may be the same ones, computed again, and no later event would bring
// them back.
func (x *Index) ForgetStale(r *Result, s state.BackendNumber, rank int, p *Prompt, fromTokens int) {
	if found := x.liveSource(s, rank); found != nil {
		found.forget(p, fromTokens, r.asOf)
	}
}

func (x *Index) liveSource(s state.BackendNumber, rank int) (found *Source) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, o := range x.ids.holders {
		if o != nil && o.live && o.origin.Backend == s && o.origin.Rank == rank {
			found = o
		}
	}
	return found
}

// refcounts counts the copies of a block in each tier: an engine may have several and reports each
// one's removal. The counters saturate, after which the block is removed too early.
//
//	remote 6 | ssd 6 | cpu 6 | gpu 14
type refcounts uint32

var refcountShift = [Tiers]uint{0, 14, 20, 26}

var refcountMax = [Tiers]refcounts{1<<14 - 1, 1<<6 - 1, 1<<6 - 1, 1<<6 - 1}

func (c refcounts) of(t Tier) refcounts { return c >> refcountShift[t] & refcountMax[t] }

func (c refcounts) set(t Tier, n refcounts) refcounts {
	return c&^(refcountMax[t]<<refcountShift[t]) | min(n, refcountMax[t])<<refcountShift[t]
}

// tiers has a bit for each tier with a copy.
func (c refcounts) tiers() (tiers uint8) {
	for t := range Tier(Tiers) {
		if c.of(t) > 0 {
			tiers |= 1 << t
		}
	}
	return tiers
}
