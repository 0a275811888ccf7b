package ledger

import "kvca/state/ring"

// releasedPerGeneration is how many releases one generation remembers: 32,768 ids of 16
// bytes, twice, are about 2 MiB in Go's maps.
const releasedPerGeneration = 1 << 15

// releasedIDs remembers the last released ids, each for its holder: at least
// releasedPerGeneration of them, at most twice as many.
type releasedIDs struct {
	young, old map[ID]struct{}
}

// of makes an id specific to its holder, so that one holder's release can't block another's
// booking.
func (id ID) of(h Holder) ID { return ID{id[0], id[1] ^ ring.Mix(uint64(h))} }

func newReleasedIDs() releasedIDs { return releasedIDs{young: make(map[ID]struct{})} }

func (r *releasedIDs) add(id ID) {
	if len(r.young) >= releasedPerGeneration {
		spare := r.old
		clear(spare)
		if spare == nil {
			spare = make(map[ID]struct{}, releasedPerGeneration)
		}
		r.young, r.old = spare, r.young
	}
	r.young[id] = struct{}{}
}

func (r *releasedIDs) has(id ID) bool {
	if _, ok := r.young[id]; ok {
		return true
	}
	_, ok := r.old[id]
	return ok
}
