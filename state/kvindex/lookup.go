package kvindex

import (
	"math/bits"
	"slices"

	"kvca/state"
	"kvca/state/enginehash"
)

// batch is how many blocks are looked up or prefetched at a time: enough to overlap their cache
// misses, and few enough to take about a microsecond.
const batch = 16

// Lookup finds out what each live source holds of a prompt. It may be called by any goroutine.
func (x *Index) Lookup(p *Prompt, r *Result) {
	v := r.begin(x)
	r.work.key = x.key
	for i := range v.families {
		f := &v.families[i]
		// An engine computes the last token again, and therefore its block too.
		blocks := (len(p.Tokens) - 1) / f.blockSize
		if blocks < 1 {
			continue
		}
		r.size = f.blockSize
		r.walk.begin(f, len(v.sources))
		x.follow(p, r, f, blocks)
		r.walk.end(r)
	}
}

// follow walks along a prompt until no source holds it.
func (x *Index) follow(p *Prompt, r *Result, f *family, blocks int) {
	if f.engineHash != nil {
		x.followEngineHashes(p, r, f, blocks)
		return
	}
	e := extras{media: p.Media, blockSize: f.blockSize}
	r.work.root(f.blockSize, p.LoRA, p.Salt)
	tokens := p.Tokens
	r.keys = r.keys[:0]
	for blocks > 0 {
		n := min(blocks, batch)
		blocks -= n
		for range n {
			r.keys = append(r.keys, r.work.next(tokens[:f.blockSize], e.next()))
			tokens = tokens[f.blockSize:]
		}
		if !x.walkBatch(r, r.keys[len(r.keys)-n:]) {
			return
		}
	}
}

func (x *Index) followEngineHashes(p *Prompt, r *Result, f *family, blocks int) {
	r.keys = f.engineHash.Append(r.keys[:0], enginePrompt(p), f.blockSize)
	keys := r.keys[:min(blocks, len(r.keys))]
	for i, h := range keys {
		keys[i] = keyOfEngineHash(x.key, h, f.fingerprint)
	}
	x.walkKeys(r, keys)
}

// walkKeys walks along blocks until no source holds them.
func (x *Index) walkKeys(r *Result, keys []uint64) {
	for len(keys) > 0 && x.walkBatch(r, keys[:min(len(keys), batch)]) {
		keys = keys[min(len(keys), batch):]
	}
}

// walkBatch walks along at most batch blocks; false where no source holds the last. It takes the
// locks of their shards in order.
func (x *Index) walkBatch(r *Result, keys []uint64) bool {
	locked := x.shardsOf(keys)
	x.lock(&locked)
	defer x.unlock(&locked)
	var spots [batch]spot[uint64]
	r.walk.touched += touch(x.spots(keys, &spots))
	found := x.findAll(keys, &spots)
	for i, key := range keys[:found] {
		t, hash := &x.shards[key>>(64-x.shardBits)].table, x.rotateKey(key)
		if r.walk.sameHolders(t, spots[i].position, hash) {
			continue
		}
		r.walk.readHolders(t, spots[i].position, hash)
		if !r.walk.step(r) {
			return false
		}
	}
	return found == len(keys)
}

// findAll moves each spot to its block's head, and stops at the first missing block.
func (x *Index) findAll(keys []uint64, spots *[batch]spot[uint64]) (found int) {
	for i, key := range keys {
		s, hash := x.shardOf(key)
		position, ok := s.table.findNear(spots[i].position, hash)
		if !ok {
			return i
		}
		spots[i].position = position
	}
	return len(keys)
}

// shardSet is a bit for each shard.
type shardSet [1 << maxShardBits / 64]uint64

func (x *Index) shardsOf(keys []uint64) (set shardSet) {
	for _, key := range keys {
		s := key >> (64 - x.shardBits)
		set[s/64] |= 1 << (s % 64)
	}
	return set
}

func (x *Index) lock(shards *shardSet) {
	for i, word := range shards {
		for ; word != 0; word &= word - 1 {
			x.shards[i*64+bits.TrailingZeros64(word)].mu.Lock()
		}
	}
}

func (x *Index) unlock(shards *shardSet) {
	for i, word := range shards {
		for ; word != 0; word &= word - 1 {
			x.shards[i*64+bits.TrailingZeros64(word)].mu.Unlock()
		}
	}
}

// LookupKeys is Lookup with precomputed block keys, for sources that Put has filled with such keys.
// tokens is the prompt's length.
func (x *Index) LookupKeys(keys []uint64, blockSize, tokens int, r *Result) {
	v := r.begin(x)
	for i := range v.families {
		f := &v.families[i]
		if f.blockSize != blockSize || f.engineHash != nil {
			continue
		}
		r.size = blockSize
		r.walk.begin(f, len(v.sources))
		r.keys = append(r.keys[:0], keys[:max(min((tokens-1)/blockSize, len(keys)), 0)]...)
		x.walkKeys(r, r.keys)
		r.walk.end(r)
	}
}

// walk follows a prompt block by block with all sources that hold it so far, 48 of
// them a word. It is scratch that a Result keeps.
type walk struct {
	alive   []aliveGroup
	at      []uint16           // by group: its position in alive, plus one
	lower   []lowerGroup       // sources that have the next block, but not on the GPU
	last    []uint64           // entries of the previous block, if none of their sources is in lower
	slow    [][Tiers - 1]int32 // by number: blocks whose fastest tier is not the GPU
	dirty   []sourceID         // the IDs in slow that are not 0
	blocks  int
	touched uint64
}

// aliveGroup is the sources of a group that hold all blocks so far.
type aliveGroup struct {
	group   uint64
	sources uint64
	have    uint64 // sources that hold the next block
}

// lowerGroup is sources of a group whose fastest tier for a block is not the GPU.
type lowerGroup struct {
	group   uint64
	sources uint64
	fastest int
}

// begin starts with all sources of a family.
func (w *walk) begin(f *family, numbers int) {
	w.alive, w.lower, w.last, w.blocks = w.alive[:0], w.lower[:0], w.last[:0], 0
	for _, n := range w.dirty {
		w.slow[n] = [Tiers - 1]int32{}
	}
	w.dirty = w.dirty[:0]
	if groups := numbers/groupSize + 1; len(w.at) < groups {
		w.at = make([]uint16, groups)
	}
	clear(w.at)
	for _, g := range f.groups {
		w.alive = append(w.alive, aliveGroup{group: g.group, sources: g.sources})
		w.at[g.group] = uint16(len(w.alive))
	}
}

// sameHolders reports whether the next block, whose head is at a position, has the holders of the
// one before, as most blocks of a prompt do: the walk goes on with the same sources then. It is
// called under the lock of the block's shard, like readHolders.
func (w *walk) sameHolders(t *table[uint64], position, hash uint64) bool {
	if len(w.last) == 0 || *t.val(position)&^sampleBoth != w.last[0] {
		return false
	}
	for _, v := range w.last[1:] {
		position++
		if e := t.at(position); e.hash() != hash || e.val != v {
			return false
		}
	}
	if t.hashAt(position+1) == hash {
		return false
	}
	w.blocks++
	return true
}

// readHolders reads the holders of the next block.
func (w *walk) readHolders(t *table[uint64], position, hash uint64) {
	v := *t.val(position)
	n := headSource(v)
	w.addHolders(n.group(), n.bit(), headTiers(v))
	w.last = append(w.last[:0], v&^sampleBoth)
	for position++; ; position++ {
		e := t.at(position)
		if e.hash() != hash {
			break
		}
		v := e.val
		w.addHolders(groupOf(v), v&groupSources, groupTiers(v))
		w.last = append(w.last, v)
	}
	if len(w.lower) > 0 {
		w.last = w.last[:0]
	}
}

func (w *walk) addHolders(group, sources uint64, tiers uint8) {
	if group >= uint64(len(w.at)) || w.at[group] == 0 {
		return
	}
	w.alive[w.at[group]-1].have |= sources
	if tiers&(1<<GPU) == 0 {
		w.lower = append(w.lower, lowerGroup{group, sources, bits.TrailingZeros8(tiers)})
	}
}

// step ends the walk for sources that don't hold the next block, and goes on with the others; false
// where none is left.
func (w *walk) step(r *Result) bool {
	for i := 0; i < len(w.alive); {
		g := &w.alive[i]
		if lost := g.sources &^ g.have; lost != 0 {
			w.recordMatches(r, g.group, lost)
		}
		g.sources, g.have = g.sources&g.have, 0
		if g.sources != 0 {
			i++
			continue
		}
		w.at[g.group] = 0
		last := len(w.alive) - 1
		if i != last {
			w.alive[i] = w.alive[last]
			w.at[w.alive[i].group] = uint16(i + 1)
		}
		w.alive = w.alive[:last]
	}
	if len(w.lower) > 0 {
		w.countSlowTiers()
	}
	w.blocks++
	return len(w.alive) > 0
}

// countSlowTiers counts the block for sources that go on and don't have it on the GPU.
func (w *walk) countSlowTiers() {
	for _, l := range w.lower {
		at := w.at[l.group]
		if at == 0 {
			continue
		}
		for sources := l.sources & w.alive[at-1].sources; sources != 0; sources &= sources - 1 {
			n := member(l.group, bits.TrailingZeros64(sources))
			for int(n) >= len(w.slow) {
				w.slow = append(w.slow, make([][Tiers - 1]int32, int(n)+1-len(w.slow))...)
			}
			if w.slow[n] == ([Tiers - 1]int32{}) {
				w.dirty = append(w.dirty, n)
			}
			w.slow[n][l.fastest-1]++
		}
	}
	w.lower = w.lower[:0]
}

// recordMatches notes what sources of a group hold: the blocks so far, up to their last checkpoint.
func (w *walk) recordMatches(r *Result, group, sources uint64) {
	if w.blocks == 0 {
		return
	}
	for ; sources != 0; sources &= sources - 1 {
		n := member(group, bits.TrailingZeros64(sources))
		var slower [Tiers - 1]int32
		if int(n) < len(w.slow) {
			slower = w.slow[n]
		}
		source := r.view.sources[n]
		blocks := source.checkpoints.usable(r.keys[:w.blocks])
		unused := int32(w.blocks - blocks)
		for t := len(slower) - 1; t >= 0; t-- { // a prompt's end is the first to leave a tier
			cut := min(slower[t], unused)
			unused -= cut
			slower[t] = (slower[t] - cut) * int32(r.size)
		}
		r.add(source, blocks*r.size, (w.blocks-blocks)*r.size, slower)
	}
}

// end records the matches of the sources that are still in the walk.
func (w *walk) end(r *Result) {
	for _, g := range w.alive {
		w.recordMatches(r, g.group, g.sources)
	}
	w.alive = w.alive[:0]
}

// view is what lookups need of the live sources. It is rebuilt whenever one of them changes, and
// never modified afterwards.
type view struct {
	families []family
	sources  []sourceRef // by number
	backends []uint64    // a bit for each backend with a live source
	layouts  []layout    // by backend number
	// ranks has the live ranks of each backend, sorted; nil where none has several.
	ranks map[state.BackendNumber][]int
}

// layout describes the cache of a backend by one of its sources.
type layout struct {
	blockSize   int32 // in tokens, 0 if not learned yet
	checkpoints *checkpoints
}

// sourceRef is the backend and rank that a sourceID stands for.
type sourceRef struct {
	number state.BackendNumber
	rank   int32
	// hasSiblings says that the backend has further live ranks.
	hasSiblings bool
	checkpoints *checkpoints
}

// family is a set of live sources with the same block size and hashing, and so the same keys for a
// prompt.
type family struct {
	blockSize   int
	engineHash  *enginehash.Chain
	fingerprint uint64
	groups      []members
}

// members are sources of a group, a bit each.
type members struct {
	group   uint64
	sources uint64
}

func (v *view) hasLiveSource(s state.BackendNumber) bool {
	return int(s/64) < len(v.backends) && v.backends[s/64]>>(s%64)&1 != 0
}

// publishView makes a new view.
func (x *Index) publishView() {
	x.mu.Lock()
	defer x.mu.Unlock()
	v := &view{sources: make([]sourceRef, len(x.ids.holders))}
	severalRanks := false
	for n, s := range x.ids.holders {
		if s == nil || !s.live {
			continue
		}
		v.sources[n] = sourceRef{number: s.origin.Backend, rank: int32(s.origin.Rank), checkpoints: &s.checkpoints}
		severalRanks = severalRanks || v.hasLiveSource(s.origin.Backend)
		for len(v.backends) <= int(s.origin.Backend/64) {
			v.backends = append(v.backends, 0)
		}
		v.backends[s.origin.Backend/64] |= 1 << (s.origin.Backend % 64)
		if size := int(s.blockSize.Load()); size > 0 {
			v.join(s, size, sourceID(n))
			for len(v.layouts) <= int(s.origin.Backend) {
				v.layouts = append(v.layouts, layout{})
			}
			v.layouts[s.origin.Backend] = layout{int32(size), &s.checkpoints}
		}
	}
	if severalRanks {
		v.listRanks(x.ids.holders)
	}
	x.view.Store(v)
}

// listRanks fills ranks and marks the sources of backends that have several. Index.mu is held.
func (v *view) listRanks(sources []*Source) {
	v.ranks = make(map[state.BackendNumber][]int)
	for _, s := range sources {
		if s == nil || !s.live {
			continue
		}
		list := v.ranks[s.origin.Backend]
		if at, found := slices.BinarySearch(list, s.origin.Rank); !found {
			v.ranks[s.origin.Backend] = slices.Insert(list, at, s.origin.Rank)
		}
	}
	for n := range v.sources {
		v.sources[n].hasSiblings = len(v.ranks[v.sources[n].number]) > 1
	}
}

func (v *view) join(s *Source, blockSize int, n sourceID) {
	i := slices.IndexFunc(v.families, func(f family) bool { return f.blockSize == blockSize && f.fingerprint == s.fingerprint })
	if i < 0 {
		i = len(v.families)
		v.families = append(v.families, family{blockSize: blockSize, engineHash: s.origin.Named, fingerprint: s.fingerprint})
	}
	f := &v.families[i]
	if last := len(f.groups) - 1; last < 0 || f.groups[last].group != n.group() {
		f.groups = append(f.groups, members{group: n.group()})
	}
	f.groups[len(f.groups)-1].sources |= n.bit()
}
