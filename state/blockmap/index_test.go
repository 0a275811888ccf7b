package blockmap

import (
	"math/rand/v2"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func (x *index) has(key, i uint32) bool {
	return x.find(key, func(found uint32) bool { return found == i }) == i
}

func TestIndexFindsExactlyWhatWasAddedAndNotRemoved(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	const limit = 3 * shardLen
	for name, newKey := range map[string]func(*rand.Rand) uint32{
		"uniform keys": (*rand.Rand).Uint32,
		"a hundred":    func(r *rand.Rand) uint32 { return r.Uint32N(100) },
		"all one key":  func(*rand.Rand) uint32 { return 7 },
		"all key zero": func(*rand.Rand) uint32 { return 0 },
	} {
		t.Run(name, func(t *testing.T) {
			r := seeded()
			x, entries := newIndex(limit), newPool[entry](limit)
			for !entries.full() {
				entries.fresh()
			}
			added := make([]bool, limit)
			for range 5 * limit {
				i := 1 + r.Uint32N(limit-1)
				e := entries.at(i)
				if x.has(e.key, i) != added[i] {
					t.Fatalf("entry %d was added: %v; the index says otherwise", i, added[i])
				}
				switch {
				case !added[i]:
					e.key, added[i] = newKey(r), true
					x.add(&entries, e.key, i)
				case r.IntN(4) == 0:
					x.remove(e.key, i)
					added[i] = false
				}
			}
			for i := range uint32(limit) {
				if added[i] {
					x.remove(entries.at(i).key, i)
				}
			}
			wantEmptyIndex(t, &x)
		})
	}
}

func wantEmptyIndex(t *testing.T, x *index) {
	t.Helper()
	for _, s := range x.shards {
		if s.count != 0 {
			t.Fatalf("an empty shard counts %d entries", s.count)
		}
		for _, b := range s.buckets {
			for class := range uint8(8) {
				if b.passed.count(class)%maxOverflow != 0 || b.tags != [bucketSize]uint8{} {
					t.Fatalf("a removal has left %+v behind", b)
				}
			}
		}
	}
}

func TestLargeBoundCostsLittleMemoryWhileTheMapIsSmall(t *testing.T) {
	const locations, allowed = 100_000, 16 << 20
	before := heapAlloc()
	m, err := New(Config{MaxBytes: 4 << 30, TTL: MaxTTL})
	if err != nil {
		t.Fatal(err)
	}
	learn(m, 1, random(seeded(), locations), 0)
	if used := heapAlloc() - before; used > allowed || m.Held(1) != locations {
		t.Errorf("%d locations take %d bytes, want %d in at most %d", m.Held(1), used, locations, allowed)
	}
}
