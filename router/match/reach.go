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

// Reach records how long a prefix of the prompt was known when the backend was chosen, in bytes of CBR. It has four
// main lengths: on the chosen backend (Here), on any eligible backend (Eligible), on a backend that was lost or
// ineligible (Gone), and in any earlier request (Seen). A Reach explains the request's cache miss afterwards, and does
// not affect the routing of that request.
//
// For example, a chat's first turn of 8,000 bytes went to backend a. Because a is busy, the second turn goes to backend
// b, which has only the system prompt of 2,000 bytes. Here is then 2,000, and Eligible and Seen are 8,000, so choosing
// b has cost 6,000 bytes of prefill. If a had restarted instead, Eligible would be 2,000 and Gone would be 8,000.
type Reach struct {
	// Here is the prefix that is cached on the chosen backend. Eligible is the longest prefix on any backend that could
	// take the request. If OnSlots is true, Eligible excludes the chosen backend.
	Here, Eligible int64
	// SentHere is the prefix that earlier requests have sent to the chosen backend, even if it has been evicted since.
	SentHere int64
	// Mapped is the part of Eligible that the decision knew about. The block map had already dropped the rest.
	Mapped int64
	// Gone is the longest prefix on a backend that has restarted or could not take the request.
	Gone int64
	// Seen is the longest prefix that occurred in any earlier request.
	Seen int64
	// Answer is the length of the previous turn's response, which follows Seen in the prompt. The engine has cached
	// that response, but no node has hashed it.
	Answer int64
	// Beyond estimates how far a shared prefix extends past Seen, which ends at a block boundary.
	Beyond int64
	// History is the length of a follow-up without its last message.
	History int64
	// Replaced and Added are the request's ReplacedBytes and AddedBytes.
	Replaced, Added int64
	// Shared is the value of Match.Shared.
	Shared int64
	// FirstHash is the hash of the first block. If Seen is the previous turn, TurnHash identifies it. If Seen is a
	// prefix of other prompts, PrefixHash identifies it. TurnHash is also set if the request continues a stored
	// response. A hash that does not apply is 0.
	FirstHash, TurnHash, PrefixHash uint64

	// FollowUp is true if the conversation's previous turn is known, and Kept is true if that turn also went to the
	// chosen backend.
	FollowUp, Kept bool
	// IsFresh is true if the chosen backend has all of Seen cached and is far from evicting it. IsArriving is true if
	// the backend has yet to prefill a part of Here for another request.
	IsFresh, IsArriving bool
	// IsExpiredHere and IsEvictedHere are true if the block map had dropped the end of Seen from the chosen backend.
	// Expired blocks are assumed to be still cached in the engine, and evicted blocks are not.
	IsExpiredHere, IsEvictedHere bool
	// DroppedDepth is, in these two cases, the number of blocks that the backend has received since it last used the
	// prompt.
	DroppedDepth int
	// IsEdge is true if the mirror of the chosen backend has evicted the end of Seen, but still has a longer prefix
	// than any other backend. The engine then often still has all of Seen.
	IsEdge bool
	// HasNewHead is copied from the request.
	HasNewHead bool
	// OnSlots is true if the chosen backend is slotted. Here is then only an estimate, because any request may
	// overwrite a slot.
	OnSlots bool
}

// reachFinder computes one Reach from the decision's matches and from the block map's ghosts. It does not modify its
// inputs.
type reachFinder struct {
	tables *tables.Tables
	req    *query.Query
	set    *eligible.Set

	holdings
	chosen         int   // the index of the request's backend among the eligible backends
	mappedOnChosen int64 // the bytes cached there according to the block map alone
	longestSent    int64 // holdings.longest before correctForSlots
	isSlotLost     bool  // the previous turn has probably been overwritten in its slot

	markHash [1]uint64 // scratch, so that recallMarks allocates nothing
}

func (f *reachFinder) find() Reach {
	own := f.set.Facts[f.chosen].Number
	mapped := int64(f.walk.Divergence * f.tables.BlockSize)
	r := Reach{Here: f.held[f.chosen], Eligible: f.longest, Seen: max(f.longestSent, mapped, f.mark.Bytes)}
	r.SentHere = max(f.mappedOnChosen, r.Here)
	// A prefill leg is exempt, because its blocks are also on decode engines, which are never eligible for it.
	if r.Seen > f.longestSent && !f.req.PrefillLeg && !f.hasEligibleHolder() {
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

// longestElsewhere returns the longest prefix on any eligible backend other than the chosen one. On a slotted backend,
// a shared prefix counts only if it is in an idle slot, because a running request has its slot to itself. The same
// applies to the remains of an overwritten conversation.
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

// hasEligibleHolder reports whether the block map has the longest known prefix on an eligible backend.
func (f *reachFinder) hasEligibleHolder() bool {
	holders := f.walk.Replicas
	if f.mark.Bytes > 0 {
		holders = f.mark.walk.Holders()
	}
	return slices.ContainsFunc(holders, func(s state.BackendNumber) bool { return f.set.IndexOf(s) >= 0 })
}

// recallBlocks extends r with the blocks that the block map has dropped.
func (f *reachFinder) recallBlocks(r *Reach) {
	size := f.tables.BlockSize
	ghosts := f.tables.Locations.Recall(f.req.Chain, int(r.Seen)/size, f.set.Facts[f.chosen].Number)
	f.addGhosts(r, &ghosts, func(blocks int) int64 { return int64(blocks * size) })
}

// recallMarks extends the reach of a follow-up with the earlier turns that the block map has dropped.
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

// addGhosts extends r with dropped blocks. bytesOf converts a number of leading hashes to bytes. ghosts has the deepest
// block of each fate: Evicted from the mirror, Lost together with the backend's cache, or Unused, which means that only
// the block map has dropped it.
func (f *reachFinder) addGhosts(r *Reach, ghosts *blockmap.Ghosts, bytesOf func(hashes int) int64) {
	for fate, g := range ghosts.Deepest {
		if g.Blocks == 0 {
			continue
		}
		bytes, holder := bytesOf(g.Blocks), f.set.IndexOf(g.Backend)
		fate := blockmap.Fate(fate)
		// If the size of the cache is unknown, the block map cannot predict evictions, and blocks only expire.
		if fate == blockmap.Evicted && holder >= 0 && !f.set.Facts[holder].Mirrored {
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

// keepsUnused reports whether the eligible backend i is assumed to still have the blocks that have merely expired in
// the block map. A slotted backend overwrites them long before they expire, and the KV index has exact information for
// the backends that it covers.
func (f *reachFinder) keepsUnused(i int) bool {
	facts := &f.set.Facts[i]
	return !facts.Slotted && !f.isIndexed(facts)
}

// findPreviousTurn sets the fields of r that apply only to a follow-up.
func (f *reachFinder) findPreviousTurn(r *Reach) {
	marks, size := f.req.Marks, int64(f.tables.BlockSize)
	r.FollowUp = r.Seen > f.shared
	if len(marks) >= 2 {
		r.History = marks[len(marks)-2].Bytes
	}
	for k := len(marks) - 3; k >= 0; k-- { // the previous response and at least one new message follow that turn
		if end := marks[k].Bytes; end == r.Seen || end/size*size == r.Seen && r.FollowUp {
			r.extend(end)
			r.Answer = marks[k+1].Bytes - end
			r.TurnHash = marks[k].Hash
			return
		}
	}
}

// extend sets all lengths that reach as far as Seen to bytes.
func (r *Reach) extend(bytes int64) {
	seen := r.Seen
	for _, field := range [...]*int64{&r.Here, &r.SentHere, &r.Mapped, &r.Eligible, &r.Gone, &r.Seen} {
		if *field >= seen {
			*field = bytes
		}
	}
}

// In a long prompt, only some blocks leave a ghost. The gap between two ghosts is at most 1/ghostGapShare of the prefix
// before them.
const ghostGapShare = 8

// findPrefix sets the fields of r that describe the prefix that the prompt has in common with other conversations.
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
	for _, mark := range f.req.Marks { // a shared prefix usually ends at the end of a message
		if beyond := mark.Bytes - r.Seen; beyond >= 0 && beyond < gap && mark.Bytes < f.req.Bytes {
			r.Beyond = beyond
		}
	}
}
