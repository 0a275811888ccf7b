package ledger

import (
	"math"
	"testing"
	"time"

	"kvca/state"
)

func batchOn(l *Ledger, s state.Slot) Batch { return l.BackendLoads(nil, []state.Slot{s})[0].Batch }

func TestBatchLosesARequestHoweverItEnds(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(*Ledger)
		want Batch
	}{
		"nothing":            {func(*Ledger) {}, Batch{3, 900}},
		"joined twice":       {func(l *Ledger) { l.JoinBatch(ID{1, 1}, 5, 0) }, Batch{3, 900}},
		"prefilled":          {func(l *Ledger) { l.Prefilled(ID{1, 1}) }, Batch{3, 900}},
		"adopted again":      {func(l *Ledger) { l.Adopt(Self, Held{ID: ID{1, 1}, Slot: 2, Prefilled: true}) }, Batch{3, 900}},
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
