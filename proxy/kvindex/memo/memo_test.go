package memo

import (
	"strconv"
	"testing"

	"pgregory.net/rapid"
)

func TestCacheStaysWithinItsBound(t *testing.T) {
	const maxBytes = 4 << 10
	rapid.Check(t, func(t *rapid.T) {
		c := New[int](maxBytes)
		for _, n := range rapid.SliceOf(rapid.IntRange(0, 30)).Draw(t, "values") {
			key := KeyOf(strconv.Itoa(n))
			if got, ok := c.Get(key); ok && got != n {
				t.Fatalf("got %d, want %d", got, n)
			}
			c.Add(key, n, 100*n)
			if _, ok := c.Get(key); ok != (100*n+entryBytes <= maxBytes/2) {
				t.Fatalf("a new value of %d bytes is found: %v", 100*n, ok)
			}
			held := 0
			for _, generation := range []map[Key]entry[int]{c.young, c.old} {
				for _, e := range generation {
					held += 100*e.value + entryBytes
				}
			}
			if held > maxBytes {
				t.Fatalf("%d bytes are held, want at most %d", held, maxBytes)
			}
		}
	})
}

func TestValueInUseOutlastsOthers(t *testing.T) {
	c := New[int](4 << 10)
	c.Add(KeyOf("used"), 1, 100)
	for i := range 100 {
		c.Add(KeyOf(strconv.Itoa(i)), i, 100)
		if _, ok := c.Get(KeyOf("used")); !ok {
			t.Fatalf("forgotten after %d others", i+1)
		}
	}
}

func TestKeysDifferByTextAndScope(t *testing.T) {
	a, b := KeyOf("a"), KeyOf("b")
	if keys := map[Key]bool{a: true, b: true, a.Within(a): true, a.Within(b): true, b.Within(a): true, b.Within(b): true}; len(keys) != 6 {
		t.Errorf("got %d keys, want 6", len(keys))
	}
}
