package blockmap

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvca/state"
)

const (
	modelTTL   = 40 * tick
	modelSlots = 5
)

// model is the simplest possible block map: a list of each backend's blocks, oldest first. Only
// Void, Forget and the mirror's size limit remove blocks.
type model struct {
	m       *Map
	now     time.Duration
	parent  map[uint64]uint64
	held    [modelSlots][]held
	gen     [modelSlots]uint64
	mirror  [modelSlots]int
	pending []pending
	forgot  bool // Forget was called, so Matched may be too large
}

type held struct {
	hash     uint64
	deadline time.Duration
}

// pending is a request in flight.
type pending struct {
	s     state.BackendNumber
	chain []uint64
	// void says that s was voided since the request began.
	void bool
	// overtaken says that a request from after the void has ended first. Unexpect can't distinguish
	// the two, so the map may treat this one as live.
	overtaken bool
}

func newModel(m *Map) *model {
	return &model{m: m, parent: map[uint64]uint64{}}
}

// mix stands in for the keyed hash.
func mix(parent, block uint64) uint64 {
	h := (parent ^ (block+1)*0x9E3779B97F4A7C15) * 0xBF58476D1CE4E5B9
	h ^= h >> 27
	h *= 0x94D049BB133111EB
	return h ^ h>>31
}

// chain draws a path of a small tree, so that prefixes are shared.
func (x *model) chain(t *rapid.T) []uint64 {
	var chain []uint64
	last := uint64(0)
	for _, b := range rapid.SliceOfN(rapid.Uint64Range(0, 2), 0, 7).Draw(t, "blocks") {
		h := mix(last, b)
		x.parent[h] = last
		chain = append(chain, h)
		last = h
	}
	return chain
}

func (x *model) number(t *rapid.T) state.BackendNumber {
	return state.BackendNumber(rapid.IntRange(0, modelSlots-1).Draw(t, "slot"))
}

func (x *model) holds(s state.BackendNumber, hash uint64) bool {
	return slices.ContainsFunc(x.held[s], func(h held) bool { return h.hash == hash && h.deadline > x.now })
}

func (x *model) known(hash uint64) bool {
	for s := range state.BackendNumber(modelSlots) {
		if x.holds(s, hash) {
			return true
		}
	}
	return false
}

func (x *model) trim(s state.BackendNumber) {
	if n := len(x.held[s]); x.mirror[s] > 0 && n > x.mirror[s] {
		x.held[s] = x.held[s][n-x.mirror[s]:]
	}
}

func (x *model) drop(s state.BackendNumber, hash uint64) {
	x.held[s] = slices.DeleteFunc(x.held[s], func(h held) bool { return h.hash == hash })
}

func (x *model) Learn(t *rapid.T) {
	s, chain := x.number(t), x.chain(t)
	gen := x.gen[s] - uint64(rapid.SampledFrom([]int{0, 0, 0, 0, 1}).Draw(t, "old"))
	added := x.m.Learn(s, gen, chain, x.now).Added
	want := 0
	if gen == x.gen[s] {
		for i := len(chain) - 1; i >= 0; i-- {
			if !x.holds(s, chain[i]) {
				want++
			}
			x.drop(s, chain[i])
			x.held[s] = append(x.held[s], held{chain[i], x.now + modelTTL})
		}
		x.trim(s)
	}
	// With a mirror limit, one piece of the chain may evict blocks that the next piece adds again.
	// Blocks beyond the limit are not added at all.
	if added != want && x.mirror[s] == 0 || added < want && len(chain) <= x.mirror[s] {
		t.Fatalf("added %d, want %d", added, want)
	}
}

func (x *model) Void(t *rapid.T) {
	s := x.number(t)
	x.m.Void(s)
	x.gen[s]++
	x.held[s] = nil
	for i := range x.pending {
		if p := &x.pending[i]; p.s == s {
			p.void = true
			p.overtaken = false
		}
	}
}

func (x *model) SetMirror(t *rapid.T) {
	s, n := x.number(t), rapid.IntRange(0, 12).Draw(t, "blocks")
	x.m.SetMirror(s, n)
	x.mirror[s] = n
	x.trim(s)
}

func (x *model) Expect(t *rapid.T) {
	p := pending{s: x.number(t), chain: x.chain(t)}
	if !x.m.Expect(p.s, p.chain) {
		t.Fatal("not recorded")
	}
	x.pending = append(x.pending, p)
}

func (x *model) Unexpect(t *rapid.T) {
	if len(x.pending) == 0 {
		t.Skip("nothing to take back")
	}
	i := rapid.IntRange(0, len(x.pending)-1).Draw(t, "request")
	p := x.pending[i]
	x.pending = slices.Delete(x.pending, i, i+1)
	x.m.Unexpect(p.s, p.chain)
	for i := range x.pending {
		if older := &x.pending[i]; older.s == p.s && older.void && !p.void {
			older.overtaken = true
		}
	}
}

func (x *model) Forget(t *rapid.T) {
	s, chain := x.number(t), x.chain(t)
	from := rapid.IntRange(0, len(chain)).Draw(t, "from")
	x.m.Forget(s, chain, from)
	for _, h := range chain[from:] {
		x.forgot = true
		x.drop(s, h)
	}
}

func (x *model) Advance(t *rapid.T) {
	x.now += time.Duration(rapid.IntRange(0, 30).Draw(t, "ticks")) * tick
}

func (x *model) Vacuum(t *rapid.T) {
	limit := rapid.IntRange(0, 6).Draw(t, "limit")
	if n, more := x.m.RemoveExpired(x.now, limit); n > limit || n < limit && more {
		t.Fatalf("removed %d of at most %d, more is %v", n, limit, more)
	}
}

func (x *model) actions(except ...string) map[string]func(*rapid.T) {
	a := map[string]func(*rapid.T){
		"Learn": x.Learn, "LearnMore": x.Learn, "Walk": x.Walk, "WalkMore": x.Walk,
		"Void": x.Void, "SetMirror": x.SetMirror, "Expect": x.Expect, "Unexpect": x.Unexpect,
		"Forget": x.Forget, "Advance": x.Advance, "Vacuum": x.Vacuum, "VacuumAll": x.VacuumAll, "": x.check,
	}
	for _, name := range except {
		delete(a, name)
	}
	return a
}

func small(entries, pairs uint32) *Map {
	return newMap(Config{MaxBytes: MinBytes, TTL: modelTTL}, entries, int64(pairs)*segmentBytes(1, 1))
}

func TestMapAgreesWithModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		x := newModel(small(chunkLen, chunkLen))
		x.m.piece = rapid.SampledFrom([]int{1, 2, 3, maxPiece}).Draw(t, "piece")
		t.Repeat(x.actions("Forget"))
		x.finish(t)
	})
}

func TestMapNeverUnderestimatesAfterForget(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		x := newModel(small(chunkLen, chunkLen))
		x.m.piece = rapid.SampledFrom([]int{1, 2, 3, maxPiece}).Draw(t, "piece")
		t.Repeat(x.actions())
		x.finish(t)
	})
}

// A full map forgets more than the model. So the test only checks the map's own invariants, and
// that the model has every location that the map reports.
func TestFullMapStaysConsistent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		x := newModel(small(16, 12))
		x.m.piece = rapid.SampledFrom([]int{1, 3, 15}).Draw(t, "piece")
		actions := x.actions("Walk", "WalkMore", "VacuumAll", "Expect", "Learn", "LearnMore")
		actions["Expect"] = func(t *rapid.T) {
			if p := (pending{s: x.number(t), chain: x.chain(t)}); x.m.Expect(p.s, p.chain) {
				x.pending = append(x.pending, p)
			}
		}
		actions["Learn"] = func(t *rapid.T) {
			s, chain := x.number(t), x.chain(t)
			x.m.Learn(s, x.gen[s], chain, x.now)
			for i := len(chain) - 1; i >= 0; i-- {
				x.drop(s, chain[i])
				x.held[s] = append(x.held[s], held{chain[i], x.now + modelTTL})
			}
		}
		actions["Walk"] = func(t *rapid.T) {
			chain := x.chain(t)
			w := walk(x.m, chain, x.now)
			for _, s := range w.Replicas {
				if !x.holds(s, chain[w.Divergence-1]) {
					t.Fatalf("slot %d is a replica of what it has never held", s)
				}
			}
		}
		t.Repeat(actions)
		x.finish(t)
	})
}
