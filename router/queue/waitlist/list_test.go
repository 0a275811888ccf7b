package waitlist

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// start is the time at which these tests' clocks begin.
var start = time.Unix(1e9, 0)

const manyWaiters = 16384

func newEntry(tenant, pool string, class int, weight float64) *Entry {
	return &Entry{Tenant: tenant, Class: class, Weight: weight, Bytes: 1, Deadline: start.Add(time.Hour), Pool: pool, Group: pool}
}

// arrive adds an entry that waits from now on.
func (l *List) arrive(e *Entry, now time.Time) (evicted []*Entry, ok bool) {
	e.Since = now
	return l.Add(e, now)
}

// first returns the first candidate of a group without reserves, or nil.
func (l *List) first(group string, now time.Time) *Entry {
	if all := l.firstOfEachClass(group, now, func(string) []Reserves { return nil }); len(all) > 0 {
		return all[0]
	}
	return nil
}

// audit recomputes the list's counters, and compares them.
func (l *List) audit() error {
	waiting, bounded, bytes := 0, 0, int64(0)
	var byClass [Classes]int
	tenants := make(map[string]int)
	for name, p := range l.pools {
		if err := p.audit(); err != nil {
			return fmt.Errorf("pool %s: %w", name, err)
		}
		for e := range p.entries {
			waiting++
			byClass[e.Class]++
			tenants[e.Tenant]++
			if !e.Exempt {
				bounded++
				bytes += e.Bytes
			}
		}
	}
	for name, g := range l.groups {
		if len(g.pools) == 0 && len(g.holdings) == 0 {
			return fmt.Errorf("group %s is left over", name)
		}
	}
	if !l.backlogs.victims.isOrdered() || !l.young.isOrdered() || !l.deadlines.isOrdered() || len(l.deadlines) != waiting {
		return errors.New("a heap of the list is out of order")
	}
	for _, v := range l.backlogs.victims {
		if !v.largest.isOrdered() || len(v.largest) != len(v.persons) {
			return errors.New("a tenant's persons are out of order")
		}
		for _, p := range v.largest {
			if !p.largest.isOrdered() || len(p.largest) != len(p.sources) {
				return errors.New("a person's sources are out of order")
			}
		}
	}
	counted := make(map[string]int)
	for tenant := range l.backlogs.tenants {
		counted[tenant] = l.CountOfTenant(tenant)
	}
	if waiting != l.waiting || bounded != l.bounded || bytes != l.bytes || byClass != l.byClass || !maps.Equal(tenants, counted) {
		return fmt.Errorf("counted %d, %d, %d bytes, %v, %v; the list says %+v", waiting, bounded, bytes, byClass, tenants, l)
	}
	if bounded > l.maxWaiting || bytes > l.maxBytes {
		return fmt.Errorf("%d waiters, %d bytes: beyond the bounds", bounded, bytes)
	}
	return nil
}

func (h heap[T, O]) isOrdered() bool {
	var o O
	for i, item := range h {
		if *o.position(item) != i || o.before(item, h[max(i-1, 0)/2]) {
			return false
		}
	}
	return true
}

func (p *pool) audit() error {
	waiting := 0
	for c := range p.class {
		if idle := len(p.group.class[c].accounts) - p.group.class[c].waiting; idle < 0 || idle > maxIdle {
			return fmt.Errorf("%d idle accounts", idle)
		}
		for _, flows := range p.class[c].byKind {
			if !flows.isOrdered() {
				return fmt.Errorf("the flows of class %d are out of order", c)
			}
		}
	}
	for f := range p.flows {
		a := f.account
		if a.flows[p] != f || a.class.accounts[a.tenant] != a || a.holding != p.group.holdings[a.tenant] || f.first().old != (f.kind&hasOld != 0) {
			return fmt.Errorf("the flow of %s is torn", a.tenant)
		}
		for l := range f.lanes {
			if !f.persons.isOrdered() || !l.parent.lanes.isOrdered() || !l.waiters.isOrdered() {
				return fmt.Errorf("the waiters of %s are out of order", a.tenant)
			}
		}
		waiting += f.waiting
	}
	if waiting != p.waiting || waiting == 0 {
		return fmt.Errorf("%d wait, counted %d", p.waiting, waiting)
	}
	return nil
}

// listModel makes random calls on a List, and keeps a plain slice of the waiters for comparison.
type listModel struct {
	o       *List
	now     time.Time
	waiting []*Entry
	holders []*Entry
}

func (s *listModel) forget(gone ...*Entry) {
	s.waiting = slices.DeleteFunc(s.waiting, func(e *Entry) bool { return slices.Contains(gone, e) })
}

func (s *listModel) arrive(t *rapid.T) {
	e := newEntry(
		rapid.SampledFrom([]string{"a", "b", "c", "d"}).Draw(t, "tenant"), rapid.SampledFrom([]string{"p", "q"}).Draw(t, "pool"),
		rapid.IntRange(0, 9).Draw(t, "class"), rapid.SampledFrom([]float64{0.01, 0.5, 1, 3, 1000}).Draw(t, "weight"))
	e.User, e.Model = rapid.Uint64Max(3).Draw(t, "user"), e.Pool
	e.Person = rapid.Uint64Max(3).Draw(t, "person")
	e.Bytes = rapid.SampledFrom([]int64{0, 1, 40, 101}).Draw(t, "bytes")
	e.Deadline = s.now.Add(time.Duration(rapid.IntRange(1, 100).Draw(t, "patience")) * time.Second)
	e.Timed = rapid.Bool().Draw(t, "timed")
	e.Exempt = rapid.IntRange(0, 9).Draw(t, "exempt") == 9
	before := fmt.Sprint(s.o.waiting, s.o.bytes, s.o.byClass)
	out, ok := s.o.arrive(e, s.now)
	if !ok {
		if after := fmt.Sprint(s.o.waiting, s.o.bytes, s.o.byClass); len(out) > 0 || after != before {
			t.Fatalf("refused, yet %v became %v", before, after)
		}
		return
	}
	s.waiting = append(s.waiting, e)
	if slices.Contains(out, e) || e.Exempt && len(out) > 0 || len(out) > maxEvictions {
		t.Fatalf("%d gave way", len(out))
	}
	for _, v := range out {
		if !slices.Contains(s.waiting, v) || v.Exempt {
			t.Fatal("an entry was evicted that did not wait, or is exempt")
		}
	}
	s.forget(out...)
}

// takeNext admits the next waiter, and checks that the choice follows the ordering rules.
func (s *listModel) takeNext(t *rapid.T) {
	pool := rapid.SampledFrom([]string{"p", "q"}).Draw(t, "pool")
	e := s.o.first(pool, s.now)
	for _, w := range s.waiting {
		if w.Pool != pool {
			continue
		}
		switch {
		case e == nil:
			t.Fatal("someone waits, nobody is next")
		case w.Class < e.Class && s.now.Sub(e.Since) < s.o.oldAfter():
			t.Fatalf("class %d is next while %d waits", e.Class, w.Class)
		case w.Tenant == e.Tenant && w.Class == e.Class && w.Person == e.Person && w.User == e.User && w.seq < e.seq:
			t.Fatalf("%d of %s is next before %d", e.seq, e.Tenant, w.seq)
		}
	}
	if e == nil {
		return
	}
	if !slices.Contains(s.waiting, e) || e.Pool != pool {
		t.Fatal("one is next who does not wait there")
	}
	if !s.o.Admit(e, s.now) || s.o.Admit(e, s.now) || s.o.Drop(e) {
		t.Fatal("want one turn each")
	}
	s.forget(e)
	if e.Timed {
		s.holders = append(s.holders, e)
	}
}

func (s *listModel) finish(t *rapid.T) {
	if len(s.holders) > 0 {
		s.o.AddHeld(s.holders[0].Group, s.holders[0].Tenant, -1, s.now)
		s.holders = s.holders[1:]
	}
}

func (s *listModel) leave(t *rapid.T) {
	if len(s.waiting) == 0 {
		return
	}
	e := rapid.SampledFrom(s.waiting).Draw(t, "who")
	if !s.o.Drop(e) || s.o.Drop(e) {
		t.Fatal("want to leave once")
	}
	s.forget(e)
}

func (s *listModel) pass(t *rapid.T) {
	s.now = s.now.Add(time.Duration(rapid.IntRange(0, 20).Draw(t, "seconds")) * time.Second)
	late := s.o.Expire(s.now)
	for _, e := range s.waiting {
		if slices.Contains(late, e) == e.Deadline.After(s.now) {
			t.Fatalf("deadline %v at %v: late is %v", e.Deadline, s.now, slices.Contains(late, e))
		}
	}
	s.forget(late...)
}

// For any sequence of calls, the limits hold, no waiter is lost or served twice, only old requests
// overtake a higher priority, and each end user's requests keep their order.
func TestOrderKeepsItsRules(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := &listModel{o: New(rapid.IntRange(1, 12).Draw(t, "max"), 100, 30*time.Second), now: start}
		t.Repeat(map[string]func(*rapid.T){
			"arrive": s.arrive, "arrive too": s.arrive, "next": s.takeNext, "leave": s.leave, "pass": s.pass, "finish": s.finish,
			"": func(t *rapid.T) {
				if err := s.o.audit(); err != nil {
					t.Fatal(err)
				}
				if s.o.waiting != len(s.waiting) {
					t.Fatalf("%d wait, want %d", s.o.waiting, len(s.waiting))
				}
			},
		})
	})
}

// Without Timed, tenants that always have waiters are admitted in proportion to their weights. Over
// any interval, two tenants differ by at most one admission each.
func TestTurnsAreSharedByWeight(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		o := New(manyWaiters, math.MaxInt64, time.Hour)
		weights := rapid.SliceOfN(rapid.Float64Range(0.1, 10), 2, 6).Draw(t, "weights")
		class := rapid.IntRange(0, 9).Draw(t, "class")
		arrive := func(i int) { o.arrive(newEntry(fmt.Sprint(i), "p", class, weights[i]), start) }
		for i := range weights {
			arrive(i)
			arrive(i)
		}
		served := make([]float64, len(weights))
		serve := func() {
			e := o.first("p", start)
			o.Admit(e, start)
			var i int
			fmt.Sscan(e.Tenant, &i)
			served[i]++
			arrive(i)
		}
		for range rapid.IntRange(0, 100).Draw(t, "before") {
			serve()
		}
		clear(served)
		for range rapid.IntRange(1, 300).Draw(t, "turns") {
			serve()
			for i := range weights {
				for j := range i {
					lead := served[i]/weights[i] - served[j]/weights[j]
					if bound := 1/weights[i] + 1/weights[j] + 1e-9; math.Abs(lead) > bound {
						t.Fatalf("weights %v were served %v: %d leads %d by %v, want at most %v", weights, served, i, j, lead, bound)
					}
				}
			}
		}
	})
}

// Within a class, a tenant waits for at most one admission of each other tenant, however many
// waiters those tenants have.
func TestNoTenantStarvesBehindAFlood(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		o := New(manyWaiters, math.MaxInt64, time.Hour)
		floods := rapid.IntRange(1, 10).Draw(t, "floods")
		for i := range floods * rapid.IntRange(1, 50).Draw(t, "each") {
			o.arrive(newEntry(fmt.Sprint(i%floods), "p", 5, 1), start)
		}
		for range rapid.IntRange(0, 20).Draw(t, "before") {
			if e := o.first("p", start); e != nil {
				o.Admit(e, start)
			}
		}
		quiet := newEntry("quiet", "p", 5, 1)
		o.arrive(quiet, start)
		for turns := 1; ; turns++ {
			e := o.first("p", start)
			o.Admit(e, start)
			if e == quiet {
				return
			}
			if turns > floods {
				t.Fatalf("waited for %d turns of %d tenants", turns, floods)
			}
		}
	})
}

// A tenant that floods the queue evicts only its own requests. Other tenants of the class keep
// their waiters as long as they have fewer.
func TestFloodEvictsOnlyItsOwnRequests(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const room = 32
		o := New(room, math.MaxInt64, time.Hour)
		quiet := 0
		for range rapid.IntRange(50, 200).Draw(t, "arrivals") {
			who := "flood"
			if quiet < room/2-1 && rapid.IntRange(0, 9).Draw(t, "quiet") == 0 {
				who = fmt.Sprint("quiet ", quiet%3)
			}
			out, ok := o.arrive(newEntry(who, rapid.SampledFrom([]string{"p", "q"}).Draw(t, "pool"), 5, 1), start)
			for _, v := range out {
				if v.Tenant != "flood" {
					t.Fatalf("%s gave way to %s", v.Tenant, who)
				}
			}
			if who != "flood" {
				quiet++
				if !ok {
					t.Fatalf("%s got no place", who)
				}
			}
		}
	})
}

func TestNewestWaiterOfTheLowestPriorityIsEvictedFirst(t *testing.T) {
	o := New(3, math.MaxInt64, time.Hour)
	old, young, better := newEntry("a", "p", 9, 1), newEntry("a", "q", 9, 1), newEntry("b", "p", 3, 1)
	for _, e := range []*Entry{old, young, better} {
		if _, ok := o.arrive(e, start); !ok {
			t.Fatal("no place")
		}
	}
	for _, want := range []*Entry{young, old} {
		if out, ok := o.arrive(newEntry("c", "p", 2, 1), start); !ok || len(out) != 1 || out[0] != want {
			t.Fatalf("got %v, %v", out, ok)
		}
	}
	if out, ok := o.arrive(newEntry("d", "p", 4, 1), start); ok || out != nil {
		t.Errorf("class 4 took a place among 2, 2 and 3: %v", out)
	}
}

// A large body may evict up to maxEvictions waiters. If that is not enough, it evicts none.
func TestLargeBodyEvictsFewWaiters(t *testing.T) {
	o := New(100, 100, time.Hour)
	for i := range 100 {
		o.arrive(newEntry(fmt.Sprint(i), "p", 9, 1), start)
	}
	big := newEntry("big", "p", 0, 1)
	big.Bytes = maxEvictions + 1
	if out, ok := o.arrive(big, start); ok || out != nil || o.waiting != 100 || o.audit() != nil {
		t.Errorf("got %d, %v, %v", len(out), ok, o.audit())
	}
	big.Bytes = maxEvictions
	if out, ok := o.arrive(big, start); !ok || len(out) != maxEvictions || o.audit() != nil {
		t.Errorf("got %d, %v, %v", len(out), ok, o.audit())
	}
}

// Many tenants that each send one request must not grow the list's state without bound.
func TestIdleTenantsAreForgotten(t *testing.T) {
	o := New(10, math.MaxInt64, time.Hour)
	o.arrive(newEntry("stays", "p", 5, 1000), start)
	o.arrive(newEntry("stays", "p", 5, 1000), start)
	for i := range 3 * maxIdle {
		e := newEntry(fmt.Sprint(i), "p", 5, 0.01)
		o.arrive(e, start)
		o.Admit(e, start)
	}
	if err := o.audit(); err != nil {
		t.Error(err)
	}
}

func TestWarmWaitersPassColdOnesOfTheirTenantForAWhile(t *testing.T) {
	const maxWait = 30 * time.Second
	o := New(10, 10, maxWait)
	arrive := func(second time.Duration, cached float64) *Entry {
		e := newEntry("team", "m", 5, 1)
		e.HeadStart = HeadStart(cached, maxWait)
		o.arrive(e, start.Add(second*time.Second))
		return e
	}
	expect := func(second time.Duration, want *Entry, why string) {
		now := start.Add(second * time.Second)
		if o.first("m", now) != want || !o.Admit(want, now) {
			t.Fatalf("at second %d: want %s", second, why)
		}
	}
	cold, lukewarm, warm := arrive(0, 0), arrive(5, 0.2), arrive(6, 1)
	expect(7, warm, "the warm one")
	late := arrive(14, 1)
	expect(15, cold, "the cold one, which has waited for half its time")
	expect(16, late, "the second warm one")
	expect(17, lukewarm, "the last one")
	cold, warm = arrive(20, 0), arrive(30, 1)
	expect(46, cold, "the earlier of two that have waited for half their time")
	expect(47, warm, "the later one")
}

// BenchmarkTurn measures one admission and one arrival in a full queue with the default limits.
func BenchmarkTurn(b *testing.B) {
	for _, tenants := range []int{1, 10, 1024} {
		b.Run(fmt.Sprintf("tenants=%d", tenants), func(b *testing.B) {
			o := New(1024, math.MaxInt64, time.Hour)
			entries := make([]*Entry, 1024)
			for i := range entries {
				entries[i] = newEntry(fmt.Sprint(i%tenants), "p", 5, 1)
				o.arrive(entries[i], start)
			}
			b.ReportAllocs()
			for b.Loop() {
				e := o.first("p", start)
				o.Admit(e, start)
				o.arrive(e, start)
			}
		})
	}
}

func TestOverdueWaitersGoLastAndAreEvictedFirst(t *testing.T) {
	l := New(4, 100, 10*time.Second)
	now := start
	for i := range 5 {
		e := newEntry("a", "m", 0, 1)
		e.Owner = i
		e.Overdue = i < 3
		now = now.Add(2 * time.Second)
		l.arrive(e, now)
	}
	var order []int
	for e := l.first("m", now); e != nil; e = l.first("m", now) {
		l.Admit(e, now)
		order = append(order, e.Owner.(int))
	}
	if want := []int{3, 4, 2, 1}; !slices.Equal(order, want) {
		t.Errorf("admitted %v, want %v", order, want)
	}
}

// firstOfEachClass walks a group as if no waiter had capacity, and returns the candidates.
func (l *List) firstOfEachClass(group string, now time.Time, reserves func(string) []Reserves) (all []*Entry) {
	walk := l.Walk(group, now, reserves, func(*Entry) bool { return true })
	for e := walk.Next(); e != nil; e = walk.Next() {
		all = append(all, e)
		walk.SkipClass()
	}
	return all
}
