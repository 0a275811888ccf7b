package dashboard

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/status/observe"
	"kvca/router/plan"
)

// clock is a clock that a test sets.
type clock struct{ at time.Time }

func (c *clock) now() time.Time { return c.at }

func newLive() (*History, *clock) {
	c := &clock{time.Unix(1_764_000_000, 0)}
	return NewHistory(HistoryConfig{Now: c.now}), c
}

func sampleRecord() *observe.Record {
	return &observe.Record{
		ID: "req-1", Endpoint: "/v1/chat/completions", Model: "m", Tenant: "t", Status: 200, Attempts: 1,
		Streamed: true, FirstByte: 50 * time.Millisecond, Duration: time.Second, PromptTokens: 100, CachedTokens: 60, OutputTokens: 10,
		Decision: &plan.Decision{Reason: plan.ReasonHit, Backend: "b", ChainBlocks: 4, MatchedBlocks: 3},
	}
}

func TestSecondCountsTheRequestsThatEndedInIt(t *testing.T) {
	l, c := newLive()
	l.Ended(sampleRecord())
	silent := sampleRecord()
	silent.CachedTokens, silent.Status, silent.FirstByte, silent.Decision = -1, 503, 0, nil
	l.Ended(silent)
	left := sampleRecord()
	left.Status, left.Decision.Reason, left.Decision.Degraded = 499, plan.ReasonMiss, true
	l.Ended(left)
	c.at = c.at.Add(time.Second)
	l.Ended(sampleRecord())

	var s bucket
	if !l.second(c.at.Unix()-1, &s) {
		t.Fatal("the second is gone")
	}
	got := s.traffic()
	if got.P50 == nil || *got.P50 < 46 || *got.P50 > 54 {
		t.Errorf("p50 = %v, want about 50 ms", got.P50)
	}
	got.P50, got.P90 = nil, nil
	want := Traffic{
		Requests: 3, Errors: 1, Refused: 1, Degraded: 1, PromptTokens: 200, CachedTokens: 120, OutputTokens: 30,
		Reasons: map[string]uint32{"hit": 1, "miss": 1},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}
	if newest := l.newestDecision(); newest != 3 {
		t.Errorf("%d decisions, want 3: a request without one has none", newest)
	}
}

func TestHistoryStartsAfreshOnlyIfTheClockGoesBackBeyondIt(t *testing.T) {
	for back, want := range map[time.Duration]uint32{time.Minute: 2, time.Hour: 1} {
		l, c := newLive()
		l.Ended(sampleRecord())
		c.at = c.at.Add(-back)
		l.Ended(sampleRecord())
		var s bucket
		now := l.sample()
		if ofModel := l.modelMinutes(now + 1)["m"]; !l.second(now, &s) || s.requests != want || ofModel.requests != want {
			t.Errorf("%v back: %d requests, and %d of the model; want %d", back, s.requests, ofModel.requests, want)
		}
	}
}

func TestQuantilesAreWithinASixteenth(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var whole, half, other histogram
		list := rapid.SliceOfN(rapid.Int64Range(128, 1_000_000_000), 1, 200).Draw(t, "microseconds")
		for i, us := range list {
			d := time.Duration(us) * time.Microsecond
			whole.add(d)
			[]*histogram{&half, &other}[i%2].add(d)
		}
		half.merge(&other)
		if half != whole {
			t.Fatal("two halves are not the whole")
		}
		slices.Sort(list)
		q := rapid.Float64Range(.01, 1).Draw(t, "q")
		rank := int(q * float64(len(list)))
		if float64(rank) == q*float64(len(list)) {
			rank--
		}
		want, got := float64(list[max(rank, 0)]), float64(whole.quantile(q).Microseconds())
		if got < want*(1-1./15) || got > want*(1+1./15) {
			t.Fatalf("quantile %v of %v: %v us, want %v", q, list, got, want)
		}
	})
}

func TestDurationsBeyondTheBinsAreInTheOuterOnes(t *testing.T) {
	for d, want := range map[time.Duration]int{-time.Second: 0, 0: 0, time.Microsecond: 0, 1000 * time.Hour: binCount - 1} {
		if got := binOf(d); got != want {
			t.Errorf("%v is in bin %d, want %d", d, got, want)
		}
	}
	if got := new(histogram).quantile(.5); got != 0 {
		t.Errorf("a quantile of nothing is %v", got)
	}
}

func TestTheLastDecisionsAreKeptAsTheyWere(t *testing.T) {
	longtest.SkipIfShort(t)
	rapid.Check(t, func(t *rapid.T) {
		l, _ := newLive()
		n := rapid.IntRange(1, 2*keptDecisions).Draw(t, "requests")
		r := sampleRecord() // reused, as the proxy may do
		wide := rapid.IntRange(0, 2*keptCandidates).Draw(t, "candidates")
		chosen := rapid.IntRange(0, max(wide-1, 0)).Draw(t, "chosen")
		r.Decision.Backend = fmt.Sprint("b", chosen)
		for c := range wide {
			r.Decision.Candidates = append(r.Decision.Candidates, plan.Candidate{Backend: fmt.Sprint("b", c)})
		}
		for i := range n {
			r.ID = fmt.Sprint("req-", i+1)
			for c := range r.Decision.Candidates {
				r.Decision.Candidates[c].MatchedBlocks = i
			}
			l.Ended(r)
		}
		clear(r.Decision.Candidates)
		var k Decision
		for seq := range uint64(n + 2) {
			kept := l.decision(seq, true, &k)
			if want := seq > 0 && seq <= uint64(n) && seq+keptDecisions > uint64(n); kept != want {
				t.Fatalf("decision %d of %d: kept %v, want %v", seq, n, kept, want)
			}
			if !kept {
				continue
			}
			if k.Seq != seq || k.RequestID != fmt.Sprint("req-", seq) || k.Listed+k.LeftOut != wide || k.Listed > keptCandidates {
				t.Fatalf("decision %d: %+v", seq, k)
			}
			held := slices.IndexFunc(k.Decision.Candidates, func(c plan.Candidate) bool { return c.Backend == r.Decision.Backend })
			if wide > 0 && (held < 0 || k.Decision.Candidates[held].MatchedBlocks != int(seq)-1) {
				t.Fatalf("decision %d lacks its chosen candidate: %+v", seq, k.Decision.Candidates)
			}
		}
	})
}

func TestDetailsAreCollectedOnlyWhileThePageIsWatched(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		l := NewHistory(HistoryConfig{InFlight: func() int64 { return 7 }, Queued: func() int64 { return 2 }})
		ctx, stop := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { l.Run(ctx) })
		defer run.Wait()
		defer stop()
		wanted := func() (n int) {
			time.Sleep(time.Second)
			synctest.Wait()
			for range 100 {
				if l.WantsDetail() {
					n++
				}
			}
			return n
		}
		if n := wanted(); n != 0 {
			t.Errorf("%d details wanted though nobody looks", n)
		}
		get(t, l.ServeDecisions, "/decisions", nil)
		if n := wanted(); n != detailsPerSecond {
			t.Errorf("%d details a second wanted, want %d", n, detailsPerSecond)
		}
		time.Sleep(detailWindow * time.Second)
		if n := wanted(); n != 0 {
			t.Errorf("%d details wanted though nobody has looked for %d s", n, detailWindow)
		}
		var s bucket
		if !l.second(time.Now().Unix()-3, &s) || s.inFlight != 7 || s.queued != 2 {
			t.Errorf("a quiet second has in flight %d, queued %d", s.inFlight, s.queued)
		}
	})
}

func TestConcurrentWritesAndReads(t *testing.T) {
	l := NewHistory(HistoryConfig{})
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			r := sampleRecord()
			r.Decision.Candidates = make([]plan.Candidate, 3)
			for range 200 {
				l.Ended(r)
				l.WantsDetail()
			}
		})
		all.Go(func() {
			for range 4 {
				l.tick()
				get(t, l.ServeLive, "/live", nil)
				get(t, l.ServeDecisions, "/decisions?details=true&limit=200", nil)
			}
		})
	}
	all.Wait()
	if n := l.newestDecision(); n != 1600 {
		t.Errorf("%d decisions were counted, want 1600", n)
	}
}

func TestEndedAllocatesAtMostOnce(t *testing.T) {
	l, r := NewHistory(HistoryConfig{}), sampleRecord()
	r.Decision.Candidates = make([]plan.Candidate, 8)
	for range 12_000 { // warms up the buffers for candidates and request IDs
		l.Ended(r)
	}
	if n := testing.AllocsPerRun(100, func() { l.Ended(r) }); n > 1 {
		t.Errorf("%v allocations a request", n)
	}
}

func BenchmarkEnded(b *testing.B) {
	for _, candidates := range []int{0, 8, 1000} {
		b.Run(fmt.Sprintf("candidates=%d", candidates), func(b *testing.B) {
			l, r := NewHistory(HistoryConfig{}), sampleRecord()
			r.Decision.Candidates = make([]plan.Candidate, candidates)
			b.ReportAllocs()
			for b.Loop() {
				l.Ended(r)
			}
		})
	}
}

func BenchmarkEndedParallel(b *testing.B) {
	l := NewHistory(HistoryConfig{})
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for r := sampleRecord(); pb.Next(); {
			l.Ended(r)
		}
	})
}

func TestStreamsCountByHowTheyEnded(t *testing.T) {
	var b bucket
	b.add(&observe.Record{Status: 200, Broken: true})
	b.add(&observe.Record{Status: 200, Code: "queue_timeout"})
	b.add(&observe.Record{Status: 200, Abandoned: true})
	if b.errors != 1 || b.refused != 2 {
		t.Errorf("%d errors and %d refused, want 1 and 2", b.errors, b.refused)
	}
}
