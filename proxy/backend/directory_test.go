package backend

import (
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"
	"testing"

	"pgregory.net/rapid"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/fleet"
	"kvca/state"
	"kvca/state/ring"
)

// fromScratch computes the expected directory entry of one model from the roles of all backends.
func fromScratch(backends []*Backend, name string) *backendList {
	list, known := &backendList{}, false
	for _, b := range backends {
		role := b.published[name]
		known = known || role.known
		list.adapter = list.adapter || role.adapter
		if role.served {
			list.backends = append(list.backends, b.facts)
			list.fingerprint ^= ring.Key(b.facts.ID)
		}
	}
	if !known {
		return nil
	}
	slices.SortFunc(list.backends, compareIDs)
	return list
}

func compareIDs(a, b *fleet.Backend) int {
	if a.ID < b.ID {
		return -1
	}
	return 1
}

func sameList(a, b *backendList) bool {
	if a == nil || b == nil {
		return a == b
	}
	return slices.Equal(a.backends, b.backends) && a.fingerprint == b.fingerprint && a.adapter == b.adapter
}

// The test changes a directory at random and reads it between changes, to catch cached copies that
// a change should have invalidated.
func TestDirectoryEqualsOneMadeFromScratch(t *testing.T) {
	models := []string{"m", "n", "french", "greek"}
	rapid.Check(t, func(t *rapid.T) {
		var d directory
		present := make(map[string]*Backend)
		id := rapid.SampledFrom([]string{"a", "b", "b1", "b10", "b2", "c"})
		role := rapid.SampledFrom([]modelRole{{}, {known: true}, {known: true, served: true}, {known: true, served: true, adapter: true}})
		relist := func(b *Backend) {
			roles := make(map[string]modelRole)
			for _, name := range models {
				if r := role.Draw(t, name); r.known {
					roles[name] = r
				}
			}
			d.setModels(b, b.published, roles)
			b.published = roles
		}
		t.Repeat(map[string]func(*rapid.T){
			"add": func(t *rapid.T) {
				id := id.Draw(t, "id")
				if present[id] != nil {
					t.Skip("there already")
				}
				b := &Backend{facts: &fleet.Backend{ID: id}}
				present[id] = b
				d.add(b)
				relist(b)
			},
			"relist": func(t *rapid.T) {
				if b := present[id.Draw(t, "id")]; b != nil {
					relist(b)
				}
			},
			"remove": func(t *rapid.T) {
				id := id.Draw(t, "id")
				if b := present[id]; b != nil {
					delete(present, id)
					d.setModels(b, b.published, nil)
					d.remove(b)
				}
			},
			"": func(t *rapid.T) {
				backends := slices.Collect(maps.Values(present))
				for _, name := range models {
					if got, want := d.readModel(name), fromScratch(backends, name); !sameList(got, want) {
						t.Fatalf("%s: %+v, want %+v", name, got, want)
					}
				}
				var all []*fleet.Backend
				for _, b := range backends {
					all = append(all, b.facts)
					if found, _ := d.owners.Load(b.facts); found != b {
						t.Fatalf("%s is not found by its facts", b.facts.ID)
					}
				}
				slices.SortFunc(all, compareIDs)
				if got := d.read(&d.all).backends; !slices.Equal(got, all) {
					t.Fatalf("%d backends, want %d", len(got), len(all))
				}
			},
		})
	})
}

func TestDirectoryIsReadWhileItChanges(t *testing.T) {
	var d directory
	steady := &Backend{facts: &fleet.Backend{ID: "m"}}
	served := map[string]modelRole{"m": {known: true, served: true}}
	d.add(steady)
	d.setModels(steady, nil, served)
	var work sync.WaitGroup
	for i := range 4 {
		work.Go(func() {
			b := &Backend{facts: &fleet.Backend{ID: fmt.Sprint(i)}}
			for range 200 {
				d.add(b)
				d.setModels(b, nil, served)
				l := d.readModel("m")
				if !slices.Contains(l.backends, steady.facts) || !slices.Contains(l.backends, b.facts) || !slices.IsSortedFunc(l.backends, compareIDs) {
					t.Errorf("a reader misses a backend in a list of %d", len(l.backends))
				}
				d.setModels(b, served, nil)
				d.remove(b)
			}
		})
	}
	work.Wait()
}

// bytesToAdd returns the bytes allocated while n backends are added and removed.
func bytesToAdd(t *testing.T, n int) uint64 {
	var before, after runtime.MemStats
	simtest.Test(t, func(t *testing.T) {
		p, err := NewPool(PoolConfig{Dial: newNetwork().dial, Logger: slog.New(slog.DiscardHandler)}, newFakeSlots())
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		runtime.ReadMemStats(&before)
		for i := range n {
			if err := p.Add(Config{ID: fmt.Sprint(i), URL: "http://a:80", Models: []string{"m", fmt.Sprint("m", i)}}); err != nil {
				t.Fatal(err)
			}
		}
		for i := range n {
			if err := p.Remove(fmt.Sprint(i)); err != nil {
				t.Fatal(err)
			}
		}
		runtime.ReadMemStats(&after)
	})
	return after.TotalAlloc - before.TotalAlloc
}

// The test counts allocated bytes instead of time. They reveal any fleet-wide structure that is
// rebuilt for each backend.
func TestCostOfAddingBackendsIsLinear(t *testing.T) {
	longtest.SkipIfShort(t)
	few, many := bytesToAdd(t, 250), bytesToAdd(t, 1000)
	if many > 6*few {
		t.Errorf("250 backends cost %d bytes, 1,000 cost %d: want at most six times as many", few, many)
	}
	t.Logf("250 backends: %d bytes; 1,000: %d, %.1f times as many", few, many, float64(many)/float64(few))
}

func BenchmarkModelLookup(b *testing.B) {
	p := &Pool{}
	served := map[string]modelRole{"m": {known: true, served: true}}
	for i := range 100 {
		backend := &Backend{facts: &fleet.Backend{ID: fmt.Sprint(i), Number: state.BackendNumber(i)}}
		p.directory.add(backend)
		p.directory.setModels(backend, nil, served)
	}
	b.ReportAllocs()
	for b.Loop() {
		if list, known := p.Model("m"); !known || p.Of(list[0]) == nil {
			b.Fatal("not found")
		}
	}
}
