package rival

import (
	"slices"
	"time"
)

// belief is a router's approximate prefix index: what it assumes to be in the engines' caches.
type belief struct {
	*index
	retention
	lists   []list
	pairs   int
	trimmed time.Duration
	unseen  []routed // routed requests that are not visible yet because of the lag, oldest first
}

// retention describes how long a router keeps the entries of its index. All of the routers here add
// entries when they route, before the engine has computed anything.
type retention struct {
	// units limits the entries per backend, or of all backends together if common is set. 0 means
	// no limit.
	units  int
	common bool
	ttl    time.Duration // since the last request that had the unit; 0 for ever
	// tailFirst evicts the end of a chain before its beginning, as a tree that drops leaves does.
	// Without it, a list of hashes evicts the beginning first.
	tailFirst bool
	// every is how often the bound is enforced; 0 means immediately.
	every time.Duration
	// forgets means that the entries of a removed backend are deleted.
	forgets bool
	// lag is the delay until later requests can see where a request was routed.
	lag time.Duration
}

// pairBound limits the (unit, backend) pairs of an index whose router sets no limit. That is about
// 300 MB.
const pairBound = 4 << 20

// routed is where a prompt has gone, and when.
type routed struct {
	names   []uint64
	backend int
	at      time.Duration
}

// list is the LRU list of a backend's entries, oldest first.
type list struct {
	oldest, newest int32
	size           int
}

func newBelief(backends int, keep retention) *belief {
	b := &belief{index: newIndex(backends), retention: keep, lists: make([]list, backends)}
	for i := range b.lists {
		b.lists[i] = list{oldest: none, newest: none}
	}
	return b
}

// note records where a prompt was routed, at once or after the lag. The last lookup must have been
// for names.
func (b *belief) note(names []uint64, backend int, now time.Duration) {
	if b.lag > 0 {
		b.unseen = append(b.unseen, routed{slices.Clone(names), backend, now})
	} else {
		b.learn(names, backend, now)
	}
}

// learn records that the backend holds all names. The last lookup must have been for names.
func (b *belief) learn(names []uint64, backend int, now time.Duration) {
	b.extend(names)
	for k := range b.path {
		if b.tailFirst {
			k = len(b.path) - 1 - k
		}
		b.touch(b.path[k], backend, now)
	}
	if b.every == 0 {
		b.trim(backend)
	}
}

func (b *belief) touch(i int32, backend int, now time.Duration) {
	e := b.find(i, backend)
	if e == none {
		e = b.link(i, backend)
		b.pairs++
	} else {
		b.cut(e)
	}
	b.entries[e].at = now
	l := b.list(backend)
	b.entries[e].older, b.entries[e].newer = l.newest, none
	if l.newest == none {
		l.oldest = e
	} else {
		b.entries[l.newest].newer = e
	}
	l.newest = e
	l.size++
}

func (b *belief) list(backend int) *list {
	if b.common {
		return &b.lists[0]
	}
	return &b.lists[backend]
}

// cut takes an entry out of its list.
func (b *belief) cut(e int32) {
	n, l := b.entries[e], b.list(int(b.entries[e].backend))
	if n.older == none {
		l.oldest = n.newer
	} else {
		b.entries[n.older].newer = n.newer
	}
	if n.newer == none {
		l.newest = n.older
	} else {
		b.entries[n.newer].older = n.older
	}
	l.size--
}

func (b *belief) drop(e int32) {
	b.cut(e)
	b.unlink(e)
	b.pairs--
}

// age applies the records whose lag has passed, drops expired entries, and enforces the periodic
// limits when they are due.
func (b *belief) age(now time.Duration) {
	for ; len(b.unseen) > 0 && now-b.unseen[0].at >= b.lag; b.unseen = b.unseen[1:] {
		r := b.unseen[0]
		b.look(r.names)
		b.learn(r.names, r.backend, r.at)
	}
	if b.ttl > 0 {
		for i := range b.lists {
			for e := b.lists[i].oldest; e != none && now-b.entries[e].at > b.ttl; e = b.lists[i].oldest {
				b.drop(e)
			}
		}
	}
	if b.every > 0 && now-b.trimmed >= b.every {
		b.trimmed = now
		for i := range b.lists {
			b.trim(i)
		}
	}
}

// trim enforces the size limits by dropping the least recently used entries. A common limit counts
// distinct units, and a per-backend limit counts that backend's entries.
func (b *belief) trim(backend int) {
	l := b.list(backend)
	for b.units > 0 && l.size > 0 && b.kept(l) > b.units {
		b.drop(l.oldest)
	}
	for b.pairs > pairBound {
		b.drop(b.oldest())
	}
}

// oldest is the entry touched least recently of all.
func (b *belief) oldest() int32 {
	first := int32(none)
	for i := range b.lists {
		if e := b.lists[i].oldest; e != none && (first == none || b.entries[e].at < b.entries[first].at) {
			first = e
		}
	}
	return first
}

func (b *belief) kept(l *list) int {
	if b.common {
		return b.byName.Len()
	}
	return l.size
}

// forget drops all entries of a backend. It must not be used with a common list.
func (b *belief) forget(backend int) {
	b.unseen = slices.DeleteFunc(b.unseen, func(r routed) bool { return r.backend == backend })
	for l := b.list(backend); l.oldest != none; {
		b.drop(l.oldest)
	}
}
