package health

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/proxy/backend/upstream"
)

func TestBreakerCountsFailuresInARow(t *testing.T) {
	type report struct {
		f     upstream.Failure
		chain uint64
	}
	bad := func(chain uint64) report { return report{upstream.BadStatus, chain} }
	ok := report{}
	cases := map[string]struct {
		reports []report
		opens   bool
	}{
		"three of two chains":              {[]report{bad(1), bad(1), bad(2)}, true},
		"two are too few":                  {[]report{bad(1), bad(2)}, false},
		"one chain however often":          {[]report{bad(1), bad(1), bad(1), bad(1), bad(1), bad(1)}, false},
		"one stream however often":         {[]report{{upstream.StreamFailure, 1}, {upstream.StreamFailure, 1}, {upstream.StreamFailure, 1}}, false},
		"a success between":                {[]report{bad(1), bad(2), ok, bad(3), bad(4)}, false},
		"connections whatever the chain":   {[]report{{upstream.ConnectFailure, 1}, {upstream.ConnectFailure, 1}, {upstream.ConnectFailure, 1}}, true},
		"broken ones whatever the chain":   {[]report{{upstream.BrokenConnection, 1}, {upstream.BrokenConnection, 1}, {upstream.BrokenConnection, 1}}, true},
		"mixed":                            {[]report{bad(1), {upstream.BrokenConnection, 1}, bad(1)}, true},
		"no chain is a chain like another": {[]report{bad(0), bad(0), bad(0)}, false},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			var b breaker
			shouldOpen := false
			for _, r := range c.reports {
				if r.f == upstream.NoFailure {
					b.reset()
					continue
				}
				shouldOpen = b.recordFailure(r.f, r.chain, 3)
			}
			if shouldOpen != c.opens {
				t.Fatalf("shouldOpen = %v, want %v", shouldOpen, c.opens)
			}
		})
	}
}

func TestBreakerBackoffDoublesUpToItsMaximum(t *testing.T) {
	var b breaker
	now := time.Unix(0, 0)
	for i, want := range []time.Duration{1, 2, 4, 4} {
		b.recordFailure(upstream.BrokenConnection, 1, 1)
		b.open(now, 1)
		if got := b.until.Sub(now); got != want*time.Second {
			t.Fatalf("opening %d: %v, want %v", i, got, want*time.Second)
		}
		if b.due(b.until.Add(-1)) || !b.due(b.until) {
			t.Fatal("due at the wrong time")
		}
		now = b.until
		b.halfOpen()
	}
	b.reset()
	b.open(now, 0)
	if got := b.until.Sub(now); got != 900*time.Millisecond {
		t.Fatalf("after a success: %v", got)
	}
}

func TestHalfOpenBreakerOpensAtTheNextFailure(t *testing.T) {
	var b breaker
	b.recordFailure(upstream.BadStatus, 1, 3)
	b.recordFailure(upstream.BadStatus, 1, 3)
	b.recordFailure(upstream.BadStatus, 2, 3)
	b.open(time.Unix(0, 0), 0)
	if b.recordFailure(upstream.BadStatus, 3, 3) {
		t.Fatal("an open breaker is shouldOpen")
	}
	b.halfOpen()
	if !b.recordFailure(upstream.BadStatus, 1, 3) {
		t.Fatal("one failure should do")
	}
}

// Failures of a single prompt never open a breaker, however they are mixed with successes.
func TestOnePromptNeverOpensABreaker(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var b breaker
		chain := rapid.Uint64().Draw(t, "chain")
		for range rapid.IntRange(1, 50).Draw(t, "n") {
			f := rapid.SampledFrom([]upstream.Failure{upstream.NoFailure, upstream.BadStatus, upstream.StreamFailure, upstream.HeaderTimeout}).Draw(t, "f")
			if f == upstream.NoFailure {
				b.reset()
			} else if b.recordFailure(f, chain, 3) {
				t.Fatal("shouldOpen")
			}
		}
	})
}
