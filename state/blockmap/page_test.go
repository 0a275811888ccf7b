package blockmap

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state"
)

// pull copies the given buckets from one map to another, as a repair does. Pages become runs, which
// are merged without extending any deadline.
func pull(to, from *Map, s state.BackendNumber, b *Buckets, now time.Duration, limit int) (added int) {
	var r Run
	flush := func() {
		added += merge(to, s, r, false, now)
		r = Run{Hashes: r.Hashes[:0]}
	}
	var c Cursor
	for done := false; !done; {
		done = from.Page(&c, s, b, 24*time.Hour, now, limit, func(parent, hash uint64, idle time.Duration) {
			if n := len(r.Hashes); n > 0 && (r.Hashes[n-1] != parent || r.Idle != idle) {
				flush()
			}
			if len(r.Hashes) == 0 {
				r.Parent, r.Idle = parent, idle
			}
			r.Hashes = append(r.Hashes, hash)
		})
		flush()
	}
	return added
}

func TestPageReturnsNewestFirstAndParentsBeforeTheirChildren(t *testing.T) {
	m := testMap(t, time.Minute)
	r := seeded()
	trunk := random(r, 40)
	want := map[uint64]uint64{}
	for i := range 5 {
		chain := append(slices.Clone(trunk), random(r, 200)...)
		learn(m, 1, chain, time.Duration(i)*tick)
		learn(m, 2, chain[:100], time.Duration(i)*tick)
		for j, hash := range chain[:100] {
			if j > 0 {
				want[hash] = chain[j-1]
			} else {
				want[hash] = 0
			}
		}
	}
	for _, limit := range []int{1, 7, 1000} {
		told, last := map[uint64]bool{}, time.Duration(0)
		var c Cursor
		for !m.Page(&c, 2, nil, time.Hour, 10*tick, limit, func(parent, hash uint64, idle time.Duration) {
			if p, ok := want[hash]; !ok || p != parent || parent != 0 && !told[parent] || told[hash] {
				t.Fatalf("told %x of %x, want it of %x after it", hash, parent, p)
			}
			if told[hash] = true; idle < last {
				t.Fatal("not newest first")
			}
			last = idle
		}) {
		}
		if len(told) != len(want) {
			t.Errorf("told %d, want %d", len(told), len(want))
		}
	}
}

func TestPageReturnsOnlyTheRequestedBuckets(t *testing.T) {
	m := testMap(t, time.Minute)
	chain := random(seeded(), 500)
	learn(m, 1, chain, 0)
	var b Buckets
	for _, hash := range chain[:5] {
		b.Set(Bucket(hash))
	}
	var c Cursor
	n := 0
	m.Page(&c, 1, &b, time.Hour, 0, 1000, func(_, hash uint64, _ time.Duration) {
		if n++; !b.Has(Bucket(hash)) {
			t.Errorf("%x was not asked for", hash)
		}
	})
	if n < 5 || n > 20 {
		t.Errorf("told %d", n)
	}
}

func TestPageOfAVoidedSlotEnds(t *testing.T) {
	m := testMap(t, time.Minute)
	learn(m, 1, random(seeded(), 100), 0)
	var c Cursor
	none := func(uint64, uint64, time.Duration) {}
	if m.Page(&c, 1, nil, time.Hour, 0, 10, none) {
		t.Fatal("done after 10")
	}
	m.Void(1)
	learn(m, 1, random(seeded(), 100), 0)
	if !m.Page(&c, 1, nil, time.Hour, 0, 10, none) || !m.Page(new(Cursor), 7, nil, time.Hour, 0, 10, none) {
		t.Fatal("there is more of what is void, or was never known")
	}
}

// Paging returns every location that is neither used nor removed meanwhile.
func TestPageReturnsEveryUnchangedLocation(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := small(8*chunkLen, 4*chunkLen) // so large that nothing is evicted
		r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		var chains [][]uint64
		now := time.Duration(0)
		for range rapid.IntRange(1, 20).Draw(t, "chains") {
			chains = append(chains, random(r, 1+r.IntN(60)))
			learn(m, 1, chains[len(chains)-1], now)
			now += time.Duration(r.IntN(2)) * tick
		}
		touched, told := map[int]bool{}, map[uint64]bool{}
		limit := rapid.IntRange(1, 300).Draw(t, "limit")
		var c Cursor
		for i := 0; ; i++ {
			if m.Page(&c, 1, nil, modelTTL, now, limit, func(_, hash uint64, _ time.Duration) { told[hash] = true }) {
				break
			}
			if i >= maxRestarts {
				continue
			}
			switch k := r.IntN(len(chains)); rapid.IntRange(0, 3).Draw(t, "change") {
			case 0:
				touched[k] = true
				learn(m, 1, chains[k], now)
			case 1:
				touched[k] = true
				m.Forget(1, chains[k], r.IntN(len(chains[k])))
			case 2:
				learn(m, 2, chains[k], now)
			}
		}
		for k, chain := range chains {
			for _, hash := range chain {
				if !touched[k] && !told[hash] {
					t.Fatalf("a block of chain %d was not told", k)
				}
			}
		}
	})
}

func TestPagesMakeAnEmptyMapTheSame(t *testing.T) {
	longtest.SkipIfShort(t)
	a, b := testMap(t, time.Hour), testMap(t, time.Hour)
	r := seeded()
	now := time.Duration(0)
	trunk := random(r, 100)
	for i := range 300 {
		chain := append(slices.Clone(trunk[:r.IntN(100)]), random(r, 1+r.IntN(200))...)
		learn(a, state.BackendNumber(i%7), chain, now)
		now += time.Duration(r.IntN(3)) * tick
	}
	for s := range state.BackendNumber(7) {
		pull(b, a, s, nil, now, 100)
	}
	ensure(t, b)
	if _, n := digest(a, now).Diff(digest(b, now)); n != 0 {
		t.Errorf("%d buckets differ", n)
	}
	ours, theirs := locations(a, now), locations(b, now)
	for l, deadline := range ours {
		if theirs[l] != deadline {
			t.Fatalf("deadline of %v is %d, want %d", l, theirs[l], deadline)
		}
	}
	for id := uint32(1); id < b.incs.used; id++ {
		if b.incs.at(id).unsorted {
			t.Error("a list is in no strict order")
		}
	}
}

// While both nodes learn, their differences are repaired again and again. Once they are idle, one
// round each way makes them the same.
func TestRepairMakesTwoMapsTheSameOnceTheyAreAtRest(t *testing.T) {
	longtest.SkipIfShort(t)
	nodes := [2]*Map{testMap(t, time.Hour), testMap(t, time.Hour)}
	const backends = 5
	repair := func(to, from *Map, now time.Duration) {
		b, _ := digest(from, now).Diff(digest(to, now))
		for s := range state.BackendNumber(backends) {
			pull(to, from, s, &b, now, 50)
		}
	}
	r := seeded()
	chains := make([][]uint64, 60)
	trunk := random(r, 50)
	for i := range chains {
		chains[i] = append(slices.Clone(trunk[:r.IntN(50)]), random(r, 1+r.IntN(300))...)
	}
	var wg sync.WaitGroup
	for n, m := range nodes {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(uint64(n), 9))
			for i := range 400 {
				now := time.Duration(i) * tick
				s, chain := state.BackendNumber(r.IntN(backends)), chains[r.IntN(len(chains))]
				m.Learn(s, 0, chain[:1+r.IntN(len(chain))], now)
				if r.IntN(10) == 0 {
					m.Forget(s, chain, r.IntN(len(chain)))
				}
			}
		})
		wg.Go(func() {
			for i := range 10 {
				repair(nodes[n], nodes[1-n], time.Duration(i*40)*tick)
			}
		})
	}
	wg.Wait()
	now := 400 * tick
	repair(nodes[0], nodes[1], now)
	repair(nodes[1], nodes[0], now)
	if !sameSet(locations(nodes[0], now), locations(nodes[1], now)) {
		t.Error("the sets differ")
	}
	if _, n := digest(nodes[0], now).Diff(digest(nodes[1], now)); n != 0 {
		t.Errorf("%d buckets differ", n)
	}
	ensure(t, nodes[0])
	ensure(t, nodes[1])
}

// keyed identifies a backend as the cluster does, by a key that is the same on every node.
func keyed(horizon time.Duration) func(state.BackendNumber) (uint64, time.Duration, bool) {
	return func(s state.BackendNumber) (uint64, time.Duration, bool) {
		return uint64(s)*0x9E3779B97F4A7C15 + 1, horizon, true
	}
}

func digest(m *Map, now time.Duration) *Digest {
	var d Digest
	m.Digest(&d, now, keyed(24*time.Hour))
	return &d
}

// Changing these values changes the protocol between nodes.
func TestDigestsAreTheSameOnEveryVersion(t *testing.T) {
	for _, c := range []struct {
		hash, key, mark uint64
		bucket          int
	}{
		{0, 0, 0, 0},
		{1, 0, 0xB456BCFC34C2CB2C, 0},
		{0xFEDCBA9876543210, 42, 0x9CF85CC8AC32DB8A, 0xFED},
		{1<<52 - 1, 1, 0x7EB860A026F36E00, 0},
	} {
		if got := Bucket(c.hash); got != c.bucket {
			t.Errorf("bucket of %x is %d, want %d", c.hash, got, c.bucket)
		}
		if got := digestTerm(c.hash, c.key); got != c.mark {
			t.Errorf("mark of %x and %d is %x, want %x", c.hash, c.key, got, c.mark)
		}
	}
}

func TestDigestsAreEqualWhereTheSetsAre(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		x := newModel(nil)
		var all []telling
		for range rapid.IntRange(0, 8).Draw(t, "runs") {
			g := x.run(t, func(state.BackendNumber, []uint64) int { return 0 })
			g.r.Idle = min(g.r.Idle, 30*tick)
			all = append(all, g)
		}
		a, b := small(chunkLen, chunkLen), small(chunkLen, chunkLen)
		for _, g := range all {
			merge(a, g.s, g.r, true, 0)
		}
		other := rapid.Permutation(all).Draw(t, "order")
		for _, g := range other[:rapid.IntRange(0, len(all)).Draw(t, "told")] {
			g.r.Idle = 0
			merge(b, g.s, g.r, true, 0)
		}
		diff, n := digest(a, 0).Diff(digest(b, 0))
		if n != diff.Count() || diff.Empty() != (n == 0) {
			t.Fatalf("%d buckets differ, the set has %d", n, diff.Count())
		}
		want := Buckets{}
		inA, inB := locations(a, 0), locations(b, 0)
		for l := range inA {
			if _, ok := inB[l]; !ok {
				want.Set(Bucket(l.hash))
			}
		}
		if diff != want {
			t.Fatalf("buckets %v differ, want %v", diff, want)
		}
	})
}

func TestDigestCountsWhatIsUsedWithinTheHorizonAndNotAboutToEnd(t *testing.T) {
	const ttl = time.Minute
	for _, c := range []struct {
		name    string
		horizon time.Duration
		idle    time.Duration
		counts  bool
	}{
		{"fresh", ttl, 0, true},
		{"within the horizon", 10 * time.Second, 9 * time.Second, true},
		{"beyond the horizon", 10 * time.Second, 11 * time.Second, false},
		{"no horizon", 1<<63 - 1, 54 * time.Second, true},
		{"about to end", ttl, 56 * time.Second, false},
		{"ended", ttl, 70 * time.Second, false},
		{"a horizon of nothing", 0, time.Second, false},
	} {
		m := testMap(t, ttl)
		learn(m, 1, []uint64{1, 2}, 0)
		var got, none Digest
		m.Digest(&got, c.idle, keyed(c.horizon))
		if counts := got != none; counts != c.counts {
			t.Errorf("%s: counts is %v in the digest", c.name, counts)
		}
		paged := 0
		var cur Cursor
		for !m.Page(&cur, 1, nil, c.horizon, c.idle, 1, func(_, _ uint64, idle time.Duration) {
			if paged++; idle > c.idle || idle < c.idle-tick {
				t.Errorf("%s: idle is %v, want %v", c.name, idle, c.idle)
			}
		}) {
		}
		if (paged == 2) != c.counts || paged == 1 {
			t.Errorf("%s: %d are told, counts is %v", c.name, paged, c.counts)
		}
	}
}

func TestDigestLeavesOutWhatIsVoidOrNotAsked(t *testing.T) {
	m := testMap(t, time.Minute)
	learn(m, 1, []uint64{1, 2}, 0)
	want := digest(m, 0)
	learn(m, 2, []uint64{1, 3}, 0)
	var got Digest
	m.Digest(&got, 0, func(s state.BackendNumber) (uint64, time.Duration, bool) {
		key, horizon, _ := keyed(time.Hour)(s)
		return key, horizon, s != 2
	})
	if got != *want {
		t.Error("a slot that is left out counts")
	}
	m.Void(2)
	if *digest(m, 0) != *want {
		t.Error("void locations count")
	}
}

func TestBuckets(t *testing.T) {
	var b Buckets
	if !b.Empty() || b.Count() != 0 || b.Has(4095) {
		t.Error("the zero set is not empty")
	}
	b.Set(0)
	b.Set(4095)
	b.Set(4095)
	if b.Empty() || b.Count() != 2 || !b.Has(0) || !b.Has(4095) || b.Has(1) {
		t.Errorf("set is %v", b)
	}
	if b.All(); b.Count() != 4096 {
		t.Errorf("all are %d", b.Count())
	}
}
