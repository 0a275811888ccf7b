package kvindex

import (
	"math/rand/v2"
	"slices"
	"testing"
	"unsafe"

	"pgregory.net/rapid"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// checkTable checks that the entries are in order, that none is before its home position, that no
// position between an entry and its home is empty, and that the counters are right.
func checkTable(t failer, tab *table[uint64], want []moved[uint64]) {
	t.Helper()
	var got []moved[uint64]
	empty := uint64(0) // position after the last empty one
	for position := range uint64(len(tab.chunks)) << chunkBits {
		e := tab.at(position)
		hash := e.hash()
		if hash == 0 {
			empty = position + 1
			continue
		}
		home := tab.home(hash)
		if home > position || home < empty {
			t.Fatalf("place %d has the home %d, the last empty place is %d", position, home, int(empty)-1)
		}
		got = append(got, moved[uint64]{hash: hash, val: e.val})
	}
	if !slices.Equal(got, want) {
		t.Fatalf("got %d entries %x, want %d %x", len(got), got, len(want), want)
	}
	if tab.n != len(want) {
		t.Fatalf("n = %d, want %d", tab.n, len(want))
	}
	owned := 0
	for _, c := range tab.chunks {
		if c != tab.pool.emptyChunk {
			owned++
		}
	}
	if owned != tab.owned || tab.chunks[len(tab.chunks)-1] != tab.pool.emptyChunk {
		t.Fatalf("owned = %d, want %d; the last chunk must be void", tab.owned, owned)
	}
}

func TestShardsShareNoCacheLine(t *testing.T) {
	if size := unsafe.Sizeof(shard{}); size%64 != 0 {
		t.Errorf("a shard has %d bytes, want a multiple of 64", size)
	}
}

func TestTableKeepsOrderWhileItGrowsAndShrinks(t *testing.T) {
	longtest.SkipIfRaced(t)
	rapid.Check(t, func(t *rapid.T) {
		b := &budget{limit: int64(rapid.IntRange(1, 12).Draw(t, "chunks")) * 4096}
		p := newPool[uint64](b)
		tab := newTable(p)
		r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 1))
		hashes := rapid.SampledFrom([]uint64{40, 1 << 10, 1 << 63}).Draw(t, "hashes")
		hash := func() uint64 { return (r.Uint64N(hashes) + 1) * (1<<63/hashes*2 - 1) }
		var want []moved[uint64]
		for range rapid.IntRange(1, 12).Draw(t, "phases") {
			grow := rapid.Bool().Draw(t, "grow")
			for range rapid.IntRange(1, 900).Draw(t, "steps") {
				if grow == (r.IntN(8) != 0) {
					h := hash()
					if !tab.reserve() {
						continue
					}
					position, _ := tab.find(h)
					for tab.hashAt(position) == h {
						position++
					}
					v := r.Uint64()
					if !tab.insert(position, h, v) {
						continue
					}
					i, _ := slices.BinarySearchFunc(want, h, func(m moved[uint64], h uint64) int {
						if m.hash <= h {
							return -1
						}
						return 1
					})
					want = slices.Insert(want, i, moved[uint64]{hash: h, val: v})
				} else if len(want) > 0 {
					i := r.IntN(len(want))
					position, ok := tab.find(want[i].hash)
					if !ok {
						t.Fatalf("%x not found", want[i].hash)
					}
					for *tab.val(position) != want[i].val {
						position++
					}
					tab.remove(position)
					want = slices.Delete(want, i, i+1)
					tab.shrinkStep()
				}
			}
			checkTable(t, &tab, want)
			if b.used.Load() > b.limit {
				t.Fatalf("%d bytes of %d", b.used.Load(), b.limit)
			}
		}
		tab.discard()
		if n := b.used.Load(); n != int64(len(p.spare))*p.size() {
			t.Fatalf("%d bytes are left of an empty table", n)
		}
	})
}

// failer is what *testing.T and *rapid.T have in common.
type failer interface {
	Helper()
	Fatalf(format string, args ...any)
}

func TestTableGivesMemoryBackAsItShrinks(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	b := &budget{limit: 1 << 30}
	p := newPool[uint64](b)
	tab := newTable(p)
	r := rand.New(rand.NewPCG(1, 2))
	var hashes []uint64
	for range 200_000 {
		h := r.Uint64() | 1
		tab.reserve()
		position, _ := tab.find(h)
		tab.insert(position, h, 1)
		hashes = append(hashes, h)
		if n := len(hashes); n > 20_000 && float64(b.used.Load()-14*p.size()) > 16/0.76*float64(n) {
			t.Fatalf("%d bytes for %d entries", b.used.Load(), n)
		}
	}
	for i, h := range hashes {
		position, _ := tab.find(h)
		tab.remove(position)
		tab.shrinkStep()
		if n := len(hashes) - i - 1; n > 20_000 && float64(b.used.Load()) > 36*float64(n) {
			t.Fatalf("%d bytes for %d entries", b.used.Load(), n)
		}
	}
	if n := b.used.Load(); n > 10*8192 {
		t.Fatalf("%d bytes are left", n)
	}
}
