package match

import (
	"slices"

	"kvca/router/eligible"
	"kvca/router/query"
	"kvca/router/tables"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
)

// Reach says how far a prompt was known in four places when its backend was chosen, in leading bytes of CBR. It explains the
// request's miss afterwards, and does not affect that request's routing.
//
// A chat's first turn of 8,000 bytes went to backend a. That is busy, so the second turn goes to b, which holds only the system
// prompt of 2,000. Here is then 2,000, and Eligible and Seen are 8,000: the choice of b has cost 6,000 bytes. Had a restarted,
// Eligible would be 2,000 and Gone 8,000.
type Reach struct {
	// Here is on the chosen backend, and Eligible on any that could take the request. With OnSlots, Eligible leaves the chosen one out.
	Here, Eligible int64
	// SentHere is what earlier requests have brought to the chosen backend, whether or not it still has that.
	SentHere int64
	// Mapped is the part of Eligible that the decision knew of. The map had dropped the rest.
	Mapped int64
	// Gone is on a backend that has restarted, or could not take the request.
	Gone int64
	// Seen is in any earlier request.
	Seen int64
	// Answer is the length of the previous turn's answer, which follows Seen. Engines cache it, but no node has hashed it.
	Answer int64
	// Beyond is how far a shared prefix probably goes on behind Seen, which ends with a block.
	Beyond int64
	// History is a follow-up without its last message.
	History int64
	// Replaced and Added are the request's ReplacedBytes and AddedBytes.
	Replaced, Added int64
	// Shared is as in Match.
	Shared int64
	// FirstHash names the first block. Seen is either the previous turn, which TurnHash names, or a prefix of other prompts, which
	// PrefixHash names. A stored turn has a TurnHash too. Each is 0 for none.
	FirstHash, TurnHash, PrefixHash uint64

	// FollowUp says that the conversation's previous turn is known, and Kept that it went to the chosen backend.
	FollowUp, Kept bool
	// IsFresh says that the backend has all of Seen, far from its eviction. IsArriving says that it has yet to compute some of Here.
	IsFresh, IsArriving bool
	// IsExpiredHere and IsEvictedHere say that the map had dropped the end of Seen from the chosen backend, and why.
	IsExpiredHere, IsEvictedHere bool
	// DroppedDepth is then how many blocks that backend has got since it last had the prompt.
	DroppedDepth int
	// IsEdge says that the chosen backend has evicted the end of Seen, and still holds more than any other. The engine often has it all.
	IsEdge bool
	// HasNewHead is as in the request.
	HasNewHead bool
	// OnSlots says that the chosen backend has a cache of slots. Here is then a guess, since any request may overwrite a slot.
	OnSlots bool
}

// reachFinder works out one Reach, from what the decision knew and from the ghosts. It changes none of its inputs. A ghost is a
// block that the block map has dropped and still remembers, with its fate: why it was dropped.
type reachFinder struct {
	tables *tables.Tables
	req    *query.Query
	set    *eligible.Set

	holdings
	chosen         int   // the request's backend, as an index among the eligible
	mappedOnChosen int64 // what the block map alone places there
	longestSent    int64 // holdings.longest before the correction for slots
	isSlotLost     bool  // the previous turn has probably been overwritten in its slot

	markHash [1]uint64 // scratch, so that recallMarks allocates nothing
}

func (f *reachFinder) find() Reach {
	own := f.set.Facts[f.chosen].Number
	mapped := int64(f.walk.Divergence * f.tables.BlockSize)
	r := Reach{Here: f.held[f.chosen], Eligible: f.longest, Seen: max(f.longestSent, mapped, f.mark.Bytes)}
	r.SentHere = max(f.mappedOnChosen, r.Here)
	if r.Seen > f.longestSent && !f.req.PrefillLeg && !f.hasEligibleHolder() { // decode engines hold a prefill leg's blocks too
		r.Gone = r.Seen
	}
	if f.set.Facts[f.chosen].Slotted {
		r.OnSlots = true
		r.Eligible = f.longestElsewhere()
	}
	r.Mapped = r.Eligible
	r.IsArriving = f.walk.Expected(own) > f.walk.Matched(own)
	if r.Here >= r.Seen && !f.isSlotLost {
		age, isFull := f.tables.Locations.Age(own, f.req.Now)
		r.IsFresh = !isFull || f.walk.Idle < age/2
	}
	r.Kept = max(f.mappedOnChosen, f.held[f.chosen]) >= r.Seen
	f.recallBlocks(&r)
	f.recallMarks(&r)
	r.IsEdge = r.IsEvictedHere && !r.OnSlots && f.held[f.chosen] > f.longestElsewhere()
	if f.req.Phase == cbr.FollowUp {
		f.findPreviousTurn(&r)
	}
	f.findPrefix(&r)
	r.Replaced = f.req.ReplacedBytes
	r.HasNewHead = f.req.HasNewHead
	if r.Added = f.req.AddedBytes; r.Added > 0 {
		r.TurnHash = uint64(f.req.PreviousResponse)
	}
	r.Kept = r.Kept && r.FollowUp
	return r
}

// longestElsewhere returns the most that an eligible backend other than the chosen one holds. On slots, a shared prefix counts only in an
// idle one, since a running request shares its slot with no other. So does what is left of an overwritten conversation.
func (f *reachFinder) longestElsewhere() (longest int64) {
	for j, held := range f.held {
		if j == f.chosen || held <= longest {
			continue
		}
		if facts := &f.set.Facts[j]; facts.Slotted && (isOnlyShared(f.req, held, f.shared) || f.isSlotLost) {
			idle := max(int64(facts.Slots), 1) - requestsOn(f.tables, facts)
			blocks := f.set.Backends[j].SlotCache().FindIdle(f.req.Chain, int(idle))
			held = min(held, int64(blocks*f.tables.BlockSize))
		}
		longest = max(longest, held)
	}
	return longest
}

// hasEligibleHolder reports whether the map places the longest known part of the prompt on an eligible backend.
func (f *reachFinder) hasEligibleHolder() bool {
	holders := f.walk.Replicas
	if f.mark.Bytes > 0 {
		holders = f.mark.walk.Holders()
	}
	return slices.ContainsFunc(holders, func(s state.BackendNumber) bool { return f.set.IndexOf(s) >= 0 })
}

// recallBlocks extends a reach by the blocks that the map has dropped.
func (f *reachFinder) recallBlocks(r *Reach) {
	size := f.tables.BlockSize
	ghosts := f.tables.Locations.Recall(f.req.Chain, int(r.Seen)/size, f.set.Facts[f.chosen].Number)
	f.addGhosts(r, &ghosts, func(blocks int) int64 { return int64(blocks * size) })
}

// recallMarks extends a follow-up's reach by the earlier turns that the map has dropped.
func (f *reachFinder) recallMarks(r *Reach) {
	if f.req.Phase != cbr.FollowUp {
		return
	}
	for _, mark := range slices.Backward(f.req.Marks) {
		if mark.Bytes <= r.Seen {
			return
		}
		f.markHash[0] = mark.Hash
		ghosts := f.tables.Locations.Recall(f.markHash[:], 0, f.set.Facts[f.chosen].Number)
		f.addGhosts(r, &ghosts, func(int) int64 { return mark.Bytes })
	}
}

// addGhosts extends a reach by dropped blocks. bytesOf converts a number of leading hashes. ghosts has the deepest block of each
// fate: Evicted, Lost with its backend's cache, or Unused, which only the map has dropped.
func (f *reachFinder) addGhosts(r *Reach, ghosts *blockmap.Ghosts, bytesOf func(hashes int) int64) {
	for fate, g := range ghosts.Deepest {
		if g.Blocks == 0 {
			continue
		}
		bytes, holder := bytesOf(g.Blocks), f.set.IndexOf(g.Backend)
		fate := blockmap.Fate(fate)
		if fate == blockmap.Evicted && holder >= 0 && !f.set.Facts[holder].Mirrored { // without a mirror, blocks only expire
			fate = blockmap.Unused
		}
		if holder == f.chosen {
			r.SentHere = max(r.SentHere, bytes)
		}
		isHeld := fate == blockmap.Unused && holder >= 0 && f.keepsUnused(holder)
		if bytes > r.Seen {
			r.Seen = bytes
			r.Kept = holder == f.chosen
			r.IsFresh = false
			r.IsExpiredHere = r.Kept && isHeld
			r.IsEvictedHere = r.Kept && !isHeld && fate != blockmap.Lost
			r.DroppedDepth = g.Depth
		}
		switch {
		case fate == blockmap.Lost, fate == blockmap.Unused && holder < 0 && !f.req.PrefillLeg:
			r.Gone = max(r.Gone, bytes)
		case isHeld && holder == f.chosen:
			r.Here = max(r.Here, bytes)
		case isHeld:
			r.Eligible = max(r.Eligible, bytes)
		}
	}
	if ghosts.UnusedOnOwn > 0 && f.keepsUnused(f.chosen) {
		r.Here = max(r.Here, bytesOf(ghosts.UnusedOnOwn))
	}
}

// keepsUnused reports whether the eligible backend i is believed to hold what has only expired in the map. Slots are
// overwritten long before, and the KV index knows better.
func (f *reachFinder) keepsUnused(i int) bool {
	facts := &f.set.Facts[i]
	return !facts.Slotted && !f.isIndexed(facts)
}

// findPreviousTurn sets the members of a reach that only a follow-up has.
func (f *reachFinder) findPreviousTurn(r *Reach) {
	marks, size := f.req.Marks, int64(f.tables.BlockSize)
	r.FollowUp = r.Seen > f.shared
	if len(marks) >= 2 {
		r.History = marks[len(marks)-2].Bytes
	}
	for k := len(marks) - 3; k >= 0; k-- { // an answer has a new message behind it
		if end := marks[k].Bytes; end == r.Seen || end/size*size == r.Seen && r.FollowUp {
			r.extend(end)
			r.Answer = marks[k+1].Bytes - end
			r.TurnHash = marks[k].Hash
			return
		}
	}
}

// extend moves the end of all places that reach as far as Seen.
func (r *Reach) extend(bytes int64) {
	seen := r.Seen
	for _, field := range [...]*int64{&r.Here, &r.SentHere, &r.Mapped, &r.Eligible, &r.Gone, &r.Seen} {
		if *field >= seen {
			*field = bytes
		}
	}
}

// Ghosts lie up to 1/ghostGapShare of their prefix apart.
const ghostGapShare = 8

// findPrefix sets the members of a reach that describe what other conversations begin with.
func (f *reachFinder) findPrefix(r *Reach) {
	size := int64(f.tables.BlockSize)
	r.Shared = f.shared
	if len(f.req.Chain) > 0 {
		r.FirstHash = f.req.Chain[0]
	}
	blocks := int(r.Seen / size)
	if r.TurnHash != 0 || r.Seen%size != 0 || blocks == 0 || blocks > len(f.req.Chain) {
		return
	}
	r.PrefixHash = f.req.Chain[blocks-1]
	r.Beyond = min(size, f.req.Bytes-r.Seen) / 2
	gap := size
	if r.Mapped < r.Seen {
		gap = max(size, r.Seen/ghostGapShare)
	}
	for _, mark := range f.req.Marks { // a shared prefix mostly ends with a message
		if beyond := mark.Bytes - r.Seen; beyond >= 0 && beyond < gap && mark.Bytes < f.req.Bytes {
			r.Beyond = beyond
		}
	}
}
