package ledger

import (
	"math"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/state"
)

func TestReserveForRefusesAboveTheBound(t *testing.T) {
	l := New()
	l.Reserve(order(1, 0))
	o := peerOrder(2, 0)
	g, ok := l.ReserveFor(1, o, 1511)
	if ok || g.Booked || g.Score != 1512 || l.HeldBy(1) != 0 {
		t.Errorf("the least score of 1512 exceeds the bound: %+v, %v, %d held", g, ok, l.HeldBy(1))
	}
	g, ok = l.ReserveFor(1, o, 1512)
	if !ok || !g.Booked || g.Score != 1512 || l.HeldBy(1) != 1 {
		t.Errorf("the least score is the bound: %+v, %v, %d held", g, ok, l.HeldBy(1))
	}
	if g, ok = l.ReserveFor(1, o, 0); !ok || !g.Booked || l.Load(0).Active != 2 {
		t.Errorf("asked again with a lower bound: %+v, %v, load %+v", g, ok, l.Load(0))
	}
}

func TestReserveForWithoutCandidatesOrHolderRefuses(t *testing.T) {
	l := New()
	for _, c := range []struct {
		h Holder
		o *Order
	}{{1, order(1)}, {MaxHolders, order(1, 0)}} {
		if g, ok := l.ReserveFor(c.h, c.o, math.Inf(1)); ok || g.Index != -1 || g.Booked {
			t.Errorf("for %d: %+v, %v", c.h, g, ok)
		}
	}
	if l.Adopt(MaxHolders, Held{}) || l.HeldBy(MaxHolders) != 0 || l.Load(0) != (Load{}) {
		t.Errorf("something is booked for a holder that can't be: %+v", l.Load(0))
	}
}

func TestReserveForAfterTheReleaseBooksNothing(t *testing.T) {
	l := New()
	o := peerOrder(1, 0)
	l.ReleaseFor(1, o.ID)
	if g, ok := l.ReserveFor(1, o, math.Inf(1)); !ok || g.Booked || l.Load(0) != (Load{}) || l.Counters().Late != 1 {
		t.Errorf("%+v, %v, load %+v, counters %+v", g, ok, l.Load(0), l.Counters())
	}
}

func TestReleaseKeepsNoOtherHolderFromBooking(t *testing.T) {
	l := New()
	o := order(1, 0)
	l.ReleaseFor(1, o.ID)
	if g := l.Reserve(o); !g.Booked {
		t.Errorf("a peer released an id of this node's: %+v", g)
	}
}

// The request goes to the backend of the latest grant, so its load must count there.
func TestReserveAgainElsewhereMovesTheHold(t *testing.T) {
	l := New()
	l.Reserve(order(1, 0))
	l.Prefilled(ID{1, 1})
	if g := l.Reserve(order(1, 4)); !g.Booked {
		t.Errorf("%+v", g)
	}
	if l.Load(0) != (Load{}) || l.Load(4) != (Load{Novel: 1000, Active: 1}) || l.Held() != 1 {
		t.Errorf("loads %+v and %+v, %d held", l.Load(0), l.Load(4), l.Held())
	}
}

func TestBackendOfFindsOnlyOwnReservations(t *testing.T) {
	l := New()
	l.Reserve(order(1, 6))
	id := grantTo(t, l, 1, 1, 5)
	if s, ok := l.BackendOf(ID{1, 1}); !ok || s != 6 {
		t.Errorf("own: slot %d, %v", s, ok)
	}
	if s, ok := l.BackendOf(id); ok {
		t.Errorf("a peer's is found on slot %d", s)
	}
}

func TestReserveAgainAfterAResetCountsOnTheNewBackend(t *testing.T) {
	l := New()
	l.Reserve(order(1, 0))
	l.Reset(0)
	if g := l.Reserve(order(1, 0)); !g.Booked || l.Load(0) != (Load{Novel: 1000, Active: 1}) {
		t.Errorf("%+v, load %+v", g, l.Load(0))
	}
}

func TestHoldersTouchOnlyTheirOwn(t *testing.T) {
	l := New()
	l.Reserve(order(1, 0))
	id := grantTo(t, l, 1, 1, 0)
	for _, h := range []Holder{Self, 2, MaxHolders} {
		if l.PrefilledFor(h, id) || l.ReleaseFor(h, id) {
			t.Errorf("holder %d gave back what 1 holds", h)
		}
	}
	if l.PrefilledFor(1, ID{1, 1}) || l.ReleaseFor(1, ID{1, 1}) {
		t.Error("a peer gave back what this node holds")
	}
	if !l.PrefilledFor(1, id) || l.PrefilledFor(1, id) || !l.ReleaseFor(1, id) || l.ReleaseFor(1, id) {
		t.Error("a holder gives back its own exactly once")
	}
	if got := l.Load(0); got != (Load{Novel: 1000, Active: 1}) || l.Held() != 1 {
		t.Errorf("what this node holds has changed: %+v", got)
	}
}

func TestPeersHoldsDoNotUseUpThisNodesLimit(t *testing.T) {
	l := New()
	l.forPeers = MaxHeld
	if g, ok := l.ReserveFor(1, peerOrder(1, 0), math.Inf(1)); !ok || g.Booked {
		t.Errorf("a peer beyond the bound: %+v, %v", g, ok)
	}
	if l.Adopt(2, Held{ID: ID{5, 5}}) || l.Counters().Full != 2 {
		t.Errorf("adopted beyond the bound; counters %+v", l.Counters())
	}
	if g := l.Reserve(order(1, 0)); !g.Booked {
		t.Error("this node found no room for itself")
	}
}

func TestCountersShowWhoseReservationsWereBooked(t *testing.T) {
	l := New()
	l.Reserve(order(1, 0))
	l.Reserve(order(1, 0))
	grantTo(t, l, 1, 1, 0)
	l.Adopt(Self, Held{ID: ID{8, 8}})
	l.Adopt(Self, Held{ID: ID{8, 8}, Prefilled: true})
	if got, want := l.Counters(), (Counters{Granted: 1, ForPeers: 1, Adopted: 1}); got != want {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestSurveyFindsTheCheapestOfEachOwner(t *testing.T) {
	l := New()
	l.Reserve(order(1, 1))
	o := order(2, 0, 1, 2, 3, 9)
	o.Candidates[0].Cost = 5
	o.Candidates[3].Cost = 4
	best := l.BestPerOwner(o, []uint8{2, 2, 0, 4}, 0, make([]Best, 1, 8))
	none := math.Inf(1)
	want := []Best{{best[0].Index, 0, 2, 0}, {Index: -1}, {0, 5, 1, 1512}, {Index: -1}, {3, 4, 1, none}}
	if !slices.Equal(best, want) || best[0].Index != 2 && best[0].Index != 4 {
		t.Fatalf("got %+v, want %+v with 2 or 4 first", best, want)
	}
	for _, b := range best {
		if b.Index >= 0 && l.Score(o, b.Index) != b.Score {
			t.Errorf("candidate %d: surveyed %g, scored %g", b.Index, b.Score, l.Score(o, b.Index))
		}
	}
	if l.Held() != 1 || len(l.BestPerOwner(order(3), nil, 0, best)) != 0 {
		t.Error("a survey booked something, or found what was not offered")
	}
}

func TestSurveyBreaksTiesEvenly(t *testing.T) {
	l, seen := New(), map[int]int{}
	ownerOf := []uint8{1, 0, 1, 0, 1, 0, 1}
	var best []Best
	for i := range uint64(9000) {
		o := order(i*7919, 0, 1, 2, 3, 4, 5)
		best = l.BestPerOwner(o, ownerOf, 0, best)
		seen[best[0].Index]++
		seen[best[1].Index]++
	}
	for i := range 6 {
		if seen[i] < 2750 || seen[i] > 3250 {
			t.Errorf("candidate %d was found %d of 9000 times among three equals", i, seen[i])
		}
	}
}

func TestChoosingAllocatesNothing(t *testing.T) {
	l := New()
	o := order(1)
	ownerOf, best := make([]uint8, 100), make([]Best, 0, 8)
	for s := range state.BackendNumber(100) {
		o.Candidates = append(o.Candidates, Candidate{Backend: s, Slowness: 1})
		ownerOf[s] = uint8(s % 8)
	}
	if n := testing.AllocsPerRun(100, func() {
		best = l.BestPerOwner(o, ownerOf, 0, best)
		l.Peek(o)
		l.Score(o, 3)
		l.ReserveFor(1, o, -1)
	}); n != 0 {
		t.Errorf("%g allocations", n)
	}
}

func TestReserveFillsEachSlotOnce(t *testing.T) {
	l := New()
	limited := func(id uint64) *Order {
		o := order(id, 0, 1)
		o.LoadScale = 0
		o.Candidates[0].MaxActive = 2
		o.Candidates[1].MaxActive, o.Candidates[1].Bypass, o.Candidates[1].Cost = 3, 2, 1e9
		return o
	}
	for id, want := range []int{0, 0, 1} {
		if g, ok := l.ReserveFor(Holder(id), limited(uint64(id)), math.Inf(1)); !ok || g.Full || g.Index != want {
			t.Fatalf("request %d: %+v, %v, want candidate %d", id, g, ok, want)
		}
	}
	if g := l.Peek(limited(3)); !g.Full {
		t.Errorf("Peek without a free slot: %+v", g)
	}
	if g := l.Reserve(limited(3)); !g.Full || g.Booked || l.Held() != 1 {
		t.Errorf("without a free slot: %+v, %d held", g, l.Held())
	}
	if g := l.Reserve(limited(0)); g.Full || !g.Booked {
		t.Errorf("a request that has a slot asks again: %+v", g)
	}
	l.ReleaseFor(1, limited(1).ID)
	if g := l.Reserve(limited(3)); g.Full || !g.Booked || g.Index != 0 {
		t.Errorf("after a release: %+v", g)
	}
}

func TestShortlistHoldsTheCheapest(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l, o := New(), &Order{ActiveBytes: 512, LoadScale: 1}
		costs := rapid.SliceOfN(rapid.IntRange(0, 30), 1, 200).Draw(t, "costs")
		for i, c := range costs {
			o.Candidates = append(o.Candidates, Candidate{Backend: state.BackendNumber(i), Slowness: 1, Cost: float64(c)})
		}
		n := rapid.IntRange(0, 80).Draw(t, "n")
		got := l.Shortlist(o, n, rapid.IntRange(0, len(costs)-1).Draw(t, "begin"), nil)
		chosen := make([]int, 0, len(got))
		for _, i := range got {
			chosen = append(chosen, costs[i])
		}
		slices.Sort(got)
		if len(slices.Compact(got)) != min(n, len(costs)) {
			t.Fatalf("%d of %d candidates on a list of %d", len(got), len(costs), n)
		}
		slices.Sort(costs)
		slices.Sort(chosen)
		if !slices.Equal(chosen, costs[:len(chosen)]) {
			t.Fatalf("chosen at %v, the cheapest are at %v", chosen, costs[:len(chosen)])
		}
	})
}

func batchOn(l *Ledger, s state.BackendNumber) Batch {
	return l.BackendLoads(nil, []state.BackendNumber{s})[0].Batch
}

func TestBatchLosesARequestHoweverItEnds(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(*Ledger)
		want Batch
	}{
		"nothing":            {func(*Ledger) {}, Batch{3, 900}},
		"joined twice":       {func(l *Ledger) { l.JoinBatch(ID{1, 1}, 5, 0) }, Batch{3, 900}},
		"prefilled":          {func(l *Ledger) { l.Prefilled(ID{1, 1}) }, Batch{3, 900}},
		"adopted again":      {func(l *Ledger) { l.Adopt(Self, Held{ID: ID{1, 1}, Backend: 2, Prefilled: true}) }, Batch{3, 900}},
		"released":           {func(l *Ledger) { l.Release(ID{1, 1}) }, Batch{2, 800}},
		"the peer's report":  {func(l *Ledger) { l.SetPeerBatch(1, 2, Batch{1, 50}, 0) }, Batch{2, 150}},
		"a negative report":  {func(l *Ledger) { l.SetPeerBatch(1, 2, Batch{-1, -50}, 0) }, Batch{1, 100}},
		"the peer's restart": {func(l *Ledger) { l.ClearPeerLoads(1) }, Batch{1, 100}},
		"the peer's death":   {func(l *Ledger) { l.Drop(1) }, Batch{1, 100}},
		"another backend":    {func(l *Ledger) { l.Reset(2); l.Release(ID{1, 1}); l.Drop(1) }, Batch{}},
	} {
		l := New()
		l.Reserve(order(1, 2))
		l.JoinBatch(ID{1, 1}, 100, 0)
		l.JoinBatch(ID{9, 9}, 7, 0)
		l.SetPeerBatch(1, 2, Batch{2, 800}, 0)
		c.end(l)
		if got := batchOn(l, 2); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

func TestChangesReportAnotherBatchAtTheSameLoad(t *testing.T) {
	l := New()
	for id, context := range []int64{100, 700} {
		l.Release(ID{uint64(id), 1})
		o := order(1, 2)
		o.ID = ID{uint64(id + 1), 1}
		l.Reserve(o)
		l.JoinBatch(o.ID, context, 0)
		if changes := l.Changes(nil); len(changes) != 1 || l.SentBatch(2) != (Batch{1, context}) {
			t.Errorf("changes %+v with the batch %+v, want one with a context of %d", changes, l.SentBatch(2), context)
		}
	}
}

func TestTotalsCountAllNodesAndFillInUnknownContexts(t *testing.T) {
	l := New()
	l.SetRole(2, Follower)
	l.Reserve(order(1, 2))
	l.JoinBatch(ID{1, 1}, 100, time.Second)
	l.SetPeerBatch(1, 2, Batch{1, 300}, 2*time.Second)
	l.SetPeerLoad(1, 2, Load{Novel: 50, Active: 1})
	l.SetPeerBatch(2, 2, Batch{}, 3*time.Second) // a node of 0.3.0
	l.SetPeerLoad(2, 2, Load{Novel: 7, Active: 2})
	l.SetPeerLoad(1, 2, Load{Active: 1})
	want := Totals{ContextSeconds: 100 + 400 + 4*200, Novel: 1000 + 50 + 7}
	if got := l.Totals(2, 4*time.Second); got.Novel != want.Novel || math.Abs(got.ContextSeconds-want.ContextSeconds) > 1e-6 {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestTotalsAreTheSameWheneverTheyAreRead(t *testing.T) {
	const end = 10 * time.Second
	for name, change := range map[string]func(*Ledger){
		"a new request": func(l *Ledger) {
			l.Reserve(order(2, 2))
			l.JoinBatch(order(2, 2).ID, 100, end)
		},
		"an owner's note":           func(l *Ledger) { l.Note(2, Load{Active: 5}) },
		"a report without the load": func(l *Ledger) { l.KeepPeerLoads(1, nil, end) },
		"the peer's death":          func(l *Ledger) { l.DropAt(1, end) },
	} {
		for _, readAt := range []time.Duration{0, 9 * time.Second} {
			l := New()
			l.SetPeerBatch(1, 2, Batch{1, 100}, 0)
			l.SetPeerLoad(1, 2, Load{Active: 1})
			l.Totals(2, readAt)
			change(l)
			if got := l.Totals(2, end).ContextSeconds; got != 1000 {
				t.Errorf("%s after a reading at %v: 100 bytes for 10 s count %v, want 1000", name, readAt, got)
			}
		}
	}
}
