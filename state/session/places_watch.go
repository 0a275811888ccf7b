package session

import (
	"sort"

	"kvca/state"
)

// Watch signals changed, without blocking, whenever a resident is recorded that has at least so many bytes of CBR of p's
// prompt, as SharedBytes counts them. The caller must call stop, which also bounds the watchers.
func (t *Places) Watch(p *Place, bytes int64, changed chan struct{}) (stop func()) {
	count := p.Landmarks.count()
	i := sort.Search(count, func(i int) bool { return prefixBytes(i+1) >= bytes })
	if i == count {
		return func() {}
	}
	key := p.Landmarks.key(i)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.watchers == nil {
		t.watchers = make(map[uint64]map[chan struct{}]struct{})
	}
	if t.watchers[key] == nil {
		t.watchers[key] = make(map[chan struct{}]struct{})
	}
	t.watchers[key][changed] = struct{}{}
	return func() { t.unwatch(key, changed) }
}

func (t *Places) unwatch(key uint64, changed chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.watchers[key], changed)
	if len(t.watchers[key]) == 0 {
		delete(t.watchers, key)
	}
}

// wakeWatchers signals the watchers of a resident's prefixes. t.mu is held.
func (t *Places) wakeWatchers(p *Place) {
	if len(t.watchers) == 0 {
		return
	}
	for i := range p.Landmarks.count() {
		for changed := range t.watchers[p.Landmarks.key(i)] {
			state.Wake(changed)
		}
	}
}
