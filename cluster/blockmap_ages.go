package cluster

import (
	"math"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
)

// agesEvery is the time between two frames of ages.
const agesEvery = time.Second

// sendAges broadcasts the age of the oldest location in each full mirror that this node owns, so
// that all nodes use the same horizon.
func (bs *blockSync) sendAges(now time.Duration) {
	v := bs.owners.view.Load()
	var b []byte
	for _, e := range bs.backends.all() {
		if v.owner(e.slot) != v.self {
			continue
		}
		age := uint64(0)
		if idle, full := bs.cfg.Map.Age(e.slot, now); full {
			age = uint64(idle.Milliseconds()) + 1
		}
		if was := e.age.Swap(age); was != age {
			b = wire.AppendAge(b, e.key, age)
		}
	}
	if len(b) > 0 {
		bs.peers.broadcast(link.Deltas, wire.Ages, b)
	}
}

func (bs *blockSync) handleAges(p *Peer, r *wire.Reader) {
	v := bs.owners.view.Load()
	known := bs.sharesWith(p) // otherwise the ages refer to other hashes
	for r.Rest() > 0 {
		key, age := r.Age()
		if r.Bad() {
			p.Malformed(wire.Ages)
			return
		}
		if e := bs.backends.withKey(key); e != nil && v.peer(e.slot) == p && known {
			e.age.Store(age)
		}
	}
}

// horizon returns the idle time beyond which a location is about to be evicted and is not worth a
// routine repair. It is nine tenths of the owner's figure, since nodes differ slightly in recency.
// Other repairs ignore it: without traffic, every location ends up beyond it and none is evicted.
func (e *backendState) horizon() time.Duration {
	age := e.age.Load()
	if age == 0 {
		return math.MaxInt64
	}
	return time.Duration(age-1) * time.Millisecond * 9 / 10
}
