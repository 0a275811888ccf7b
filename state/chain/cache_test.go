package chain

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
)

// Prompts are mostly zeros, so equal segments occur after other prefixes, under other keys and with
// other block sizes.
func TestACacheChangesNoHash(t *testing.T) {
	cache := NewCache()
	var running sync.WaitGroup
	for seed := range uint64(4) {
		running.Go(func() {
			r := rand.New(rand.NewPCG(seed, 0))
			cached, plain := &Hasher{Cache: cache}, new(Hasher)
			for range 2000 {
				key, size, rest := Key{r.Uint64N(2), r.Uint64N(2)}, 8<<r.IntN(3), make([]byte, 1+r.IntN(4000))
				rest[r.IntN(len(rest))] = byte(r.IntN(3))
				cached.Reset(key, size)
				plain.Reset(key, size)
				for piece := range slices.Chunk(rest, 1+r.IntN(len(rest))) {
					for _, h := range []*Hasher{cached, plain} {
						h.Write(piece)
						h.Mark()
					}
				}
				if !slices.Equal(cached.Hashes(), plain.Hashes()) || !slices.Equal(cached.Marks(), plain.Marks()) || cached.Sum() != plain.Sum() {
					t.Errorf("seed %d: %d bytes in blocks of %d have other hashes with a cache", seed, len(rest), size)
					return
				}
			}
		})
	}
	running.Wait()
}

func TestAFollowUpTakesItsHashesFromTheCache(t *testing.T) {
	h, prompt := &Hasher{Cache: NewCache()}, make([]byte, 3*segmentBlocks*8)
	h.Reset(Key{}, 8)
	h.Write(prompt[:5]) // segments count from the start of the chain, not of a write
	h.Write(prompt[5 : 2*segmentBlocks*8])
	for i := range h.Cache.entries {
		h.Cache.entries[i].hashes[0] = 42
	}
	h.Reset(Key{}, 8)
	h.Write(prompt[:20])
	h.Write(prompt[20:])
	if at := slices.Index(h.Hashes(), 42); at != segmentBlocks {
		t.Errorf("the first cached hash belongs to block %d, want %d", at, segmentBlocks)
	}
}

func BenchmarkCache(b *testing.B) {
	for _, c := range []struct {
		name  string
		cache *Cache
		step  uint64
	}{{"none", nil, 0}, {"new prompt", NewCache(), 1}, {"known prompt", NewCache(), 0}} {
		b.Run(c.name, func(b *testing.B) {
			h, prompt, key := &Hasher{Cache: c.cache}, make([]byte, 400_000), Key{}
			b.ReportAllocs()
			for b.Loop() {
				key.K0 += c.step
				h.Reset(key, 512)
				h.Write(prompt)
			}
		})
	}
}
