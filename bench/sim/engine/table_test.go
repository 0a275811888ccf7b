package engine

import (
	"testing"

	"pgregory.net/rapid"
)

func TestTableIsAMap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var table HashTable
		want := map[uint64]int32{}
		// Use few hashes so that they collide, and let them differ in low bits or in high bits.
		hash := rapid.Custom(func(t *rapid.T) uint64 {
			return rapid.Uint64Range(0, 99).Draw(t, "number") << rapid.SampledFrom([]int{0, 32, 56}).Draw(t, "shift")
		})
		for range rapid.IntRange(1, 400).Draw(t, "steps") {
			h := hash.Draw(t, "hash")
			_, there := want[h]
			switch {
			case rapid.IntRange(0, 99).Draw(t, "clear") == 0:
				table.clear()
				clear(want)
			case there:
				table.Remove(h)
				delete(want, h)
			default:
				b := rapid.Int32Range(0, 1<<20).Draw(t, "block")
				table.Put(h, b)
				want[h] = b
			}
			if table.count != len(want) {
				t.Fatalf("%d of %d", table.count, len(want))
			}
		}
		for h, b := range want {
			if got, ok := table.Get(h); !ok || got != b {
				t.Fatalf("%x is %d, %v, want %d", h, got, ok, b)
			}
		}
		other := hash.Draw(t, "other")
		_, there := want[other]
		if _, ok := table.Get(other); ok != there {
			t.Fatalf("%x is there: %v, want %v", other, ok, there)
		}
	})
}
