package router

import (
	"cmp"
	"maps"
	"slices"
	"sort"

	"kvca/state/ledger"
)

// runningPrefixes are the shared prefixes of the requests that this node runs on one backend. Peers get the longest of
// them, so that a cluster counts each once. It has one entry for each request at most. The zero value has none.
type runningPrefixes struct {
	byHash map[uint64]*runningPrefix
	listed *ledger.Prefixes // nil if it has to be made anew
}

type runningPrefix struct {
	chain    []uint64
	requests int
}

// prefixHash names a chain of at least one block.
func prefixHash(chain []uint64) uint64 { return chain[len(chain)-1] }

// add changes the number of requests that begin with a chain, which may be empty and must not change afterwards.
func (r *runningPrefixes) add(chain []uint64, requests int) {
	if len(chain) == 0 {
		return
	}
	if r.byHash == nil {
		r.byHash = make(map[uint64]*runningPrefix)
	}
	hash := prefixHash(chain)
	if r.byHash[hash] == nil {
		r.byHash[hash] = &runningPrefix{chain: chain}
		r.listed = nil
	}
	r.byHash[hash].requests += requests
	if r.byHash[hash].requests == 0 {
		delete(r.byHash, hash)
		r.listed = nil
	}
}

// list returns the longest prefixes. The pointer stays the same until a prefix comes or goes.
func (r *runningPrefixes) list(blockSize int) *ledger.Prefixes {
	if r.listed != nil || len(r.byHash) == 0 {
		return r.listed
	}
	all := slices.SortedFunc(maps.Values(r.byHash), func(a, b *runningPrefix) int {
		return cmp.Or(len(b.chain)-len(a.chain), cmp.Compare(prefixHash(a.chain), prefixHash(b.chain)))
	})
	list := make(ledger.Prefixes, min(len(all), ledger.MaxPrefixes))
	for i := range list {
		chain, counted := all[i].chain, 0
		for _, longer := range all[:i] {
			counted = max(counted, sort.Search(len(chain), func(k int) bool { return chain[k] != longer.chain[k] }))
		}
		list[i] = ledger.Prefix{Hash: prefixHash(chain), Bytes: int64((len(chain) - counted) * blockSize)}
	}
	r.listed = &list
	return r.listed
}

// sharedPrefixOf returns the blocks of the request's chain, or of a copy, that other conversations begin with too.
func (q *selection) sharedPrefixOf(chain []uint64) []uint64 {
	return chain[:min(int(q.shared)/q.router.cfg.BlockSize, len(chain))]
}

// peersWithPrefix returns how many other nodes keep a prefix in b's memory.
func (r *Router) peersWithPrefix(b *Backend, prefix []uint64) int {
	if r.memory == nil || len(prefix) == 0 {
		return 0
	}
	return r.memory.PeersWithPrefix(b.Slot, prefixHash(prefix))
}
