package kvindex

import "math/bits"

// batch is how many blocks are looked up or prefetched at a time: enough to overlap their cache
// misses, and few enough to take about a microsecond.
const batch = 16

// Lookup finds out what each live source holds of a prompt. It may be called by any goroutine.
func (x *Index) Lookup(p *Prompt, r *Result) {
	v := r.begin(x)
	r.work.key = x.key
	for i := range v.families {
		f := &v.families[i]
		// An engine computes the last token anew, and so the block it is in.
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
		if r.walk.sameHolders(t, spots[i].place, hash) {
			continue
		}
		r.walk.readHolders(t, spots[i].place, hash)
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
		place, ok := s.table.findNear(spots[i].place, hash)
		if !ok {
			return i
		}
		spots[i].place = place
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
