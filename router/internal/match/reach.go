package match

import (
	"slices"

	"kvca/router/internal/fleet"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
)

// CBR is the canonical byte representation of a prompt. A mark is the hash at the end of a message. A ghost is a block that the block map
// has dropped and still remembers, with its fate: why it was dropped.
//
// The block map says which backends hold which blocks of prompts. A Match is what it says of one prompt. Held has the leading bytes that
// each eligible backend (one that could take the request) need not compute, and Longest is their greatest. longestSent is that before the
// correction for slots, which are caches that keep one prompt each. Walk.Divergence counts the leading blocks that any backend holds. Mark
// is the longest earlier request that this one continues. Shared is the length of the prefix that other conversations have too.
// SlotView.Lost says that the previous turn has probably been overwritten in its slot.

// Reach says how far a prompt was known in four places when its backend was chosen, in leading bytes of CBR. It explains the
// request's miss afterwards, and no decision reads it.
type Reach struct {
	// Here is on the chosen backend, and Eligible on any that could take the request. With OnSlots, Eligible leaves the chosen one out.
	Here, Eligible int64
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
	// IsEdge says that the chosen backend has evicted the end of Seen, and still holds more than any other. The engine often has it all.
	IsEdge bool
	// HasNewHead is as in the request.
	HasNewHead bool
	// OnSlots says that the chosen backend has a cache of slots. Here is then a guess, since any request may overwrite a slot.
	OnSlots bool
}

// ReachOn returns the reach of a request that goes to the eligible backend i.
func (m *Match) ReachOn(i int) Reach {
	own := m.set.Facts[i].Number
	mapped := int64(m.Walk.Divergence * m.tables.BlockSize)
	r := Reach{Here: m.Held[i], Eligible: m.Longest, Seen: max(m.longestSent, mapped, m.Mark.Bytes)}
	if r.Seen > m.longestSent && !m.req.PrefillLeg && !m.hasEligibleHolder() { // decode engines hold a prefill leg's blocks too
		r.Gone = r.Seen
	}
	if m.set.Facts[i].Slotted {
		r.OnSlots = true
		r.Eligible = m.longestBeside(i)
	}
	r.Mapped = r.Eligible
	r.IsArriving = m.Walk.Expected(own) > m.Walk.Matched(own)
	if r.Here >= r.Seen && !m.SlotView.Lost {
		age, isFull := m.tables.Locations.Age(own, m.req.Now)
		r.IsFresh = !isFull || m.Walk.Idle < age/2
	}
	r.Kept = max(m.HeldBy(own), m.Held[i]) >= r.Seen
	if m.tables.Recaller != nil {
		m.recallBlocks(&r, i)
		m.recallMarks(&r, i)
	}
	r.IsEdge = r.IsEvictedHere && !r.OnSlots && m.Held[i] > m.longestBeside(i)
	if m.req.Phase == cbr.FollowUp {
		m.findPreviousTurn(&r)
	}
	m.findPrefix(&r)
	r.Replaced = m.req.ReplacedBytes
	r.HasNewHead = m.req.HasNewHead
	if r.Added = m.req.AddedBytes; r.Added > 0 {
		r.TurnHash = uint64(m.req.PreviousResponse)
	}
	r.Kept = r.Kept && r.FollowUp
	return r
}

// longestBeside returns the most that an eligible backend other than i holds. On slots, a shared prefix counts only in an
// idle one, since a running request shares its slot with no other. So does what is left of an overwritten conversation.
func (m *Match) longestBeside(i int) (longest int64) {
	for j, held := range m.Held {
		if j == i || held <= longest {
			continue
		}
		if f := &m.set.Facts[j]; f.Slotted && (m.isShared(held) || m.SlotView.Lost) {
			idle := max(int64(f.Slots), 1) - m.requestsOn(j)
			blocks := fleet.SlotCacheOf(m.set.Backends[j]).FindIdle(m.req.Chain, int(idle))
			held = min(held, int64(blocks*m.tables.BlockSize))
		}
		longest = max(longest, held)
	}
	return longest
}

// hasEligibleHolder reports whether the map places the longest known part of the prompt on an eligible backend.
func (m *Match) hasEligibleHolder() bool {
	holders := m.Walk.Replicas
	if m.Mark.Bytes > 0 {
		holders = m.Mark.walk.Holders()
	}
	return slices.ContainsFunc(holders, func(s state.BackendNumber) bool { return m.set.IndexOf(s) >= 0 })
}

// recallBlocks extends a reach by the blocks that the map has dropped.
func (m *Match) recallBlocks(r *Reach, i int) {
	size := m.tables.BlockSize
	ghosts := m.tables.Recaller.Recall(m.req.Chain, int(r.Seen)/size, m.set.Facts[i].Number)
	m.addGhosts(r, i, &ghosts, func(blocks int) int64 { return int64(blocks * size) })
}

// recallMarks extends a follow-up's reach by the earlier turns that the map has dropped.
func (m *Match) recallMarks(r *Reach, i int) {
	if m.req.Phase != cbr.FollowUp {
		return
	}
	for _, mark := range slices.Backward(m.req.Marks) {
		if mark.Bytes <= r.Seen {
			return
		}
		m.markHash[0] = mark.Hash
		ghosts := m.tables.Recaller.Recall(m.markHash[:], 0, m.set.Facts[i].Number)
		m.addGhosts(r, i, &ghosts, func(int) int64 { return mark.Bytes })
	}
}

// addGhosts extends the reach on the eligible backend i. bytesOf converts a number of leading hashes. ghosts has the deepest block of each
// fate: Evicted, Lost with its backend's cache, or Unused, which only the map has dropped.
func (m *Match) addGhosts(r *Reach, i int, ghosts *blockmap.Ghosts, bytesOf func(hashes int) int64) {
	for fate, g := range ghosts.Deepest {
		if g.Blocks == 0 {
			continue
		}
		bytes, holder := bytesOf(g.Blocks), m.set.IndexOf(g.Backend)
		fate := blockmap.Fate(fate)
		if fate == blockmap.Evicted && holder >= 0 && !m.set.Facts[holder].Mirrored { // without a mirror, blocks only expire
			fate = blockmap.Unused
		}
		isHeld := fate == blockmap.Unused && holder >= 0 && m.keepsUnused(holder)
		if bytes > r.Seen {
			r.Seen = bytes
			r.Kept = holder == i
			r.IsFresh = false
			r.IsExpiredHere = r.Kept && isHeld
			r.IsEvictedHere = r.Kept && !isHeld && fate != blockmap.Lost
		}
		switch {
		case fate == blockmap.Lost, fate == blockmap.Unused && holder < 0 && !m.req.PrefillLeg:
			r.Gone = max(r.Gone, bytes)
		case isHeld && holder == i:
			r.Here = max(r.Here, bytes)
		case isHeld:
			r.Eligible = max(r.Eligible, bytes)
		}
	}
	if ghosts.UnusedOnOwn > 0 && m.keepsUnused(i) {
		r.Here = max(r.Here, bytesOf(ghosts.UnusedOnOwn))
	}
}

// keepsUnused reports whether the eligible backend i is believed to hold what has only expired in the map. Slots are
// overwritten long before, and the KV index knows better.
func (m *Match) keepsUnused(i int) bool { return !m.set.Facts[i].Slotted && !m.Indexed(i) }

// findPreviousTurn sets the members of a reach that only a follow-up has.
func (m *Match) findPreviousTurn(r *Reach) {
	marks, size := m.req.Marks, int64(m.tables.BlockSize)
	r.FollowUp = r.Seen > m.Shared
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
	for _, place := range [...]*int64{&r.Here, &r.Mapped, &r.Eligible, &r.Gone, &r.Seen} {
		if *place >= seen {
			*place = bytes
		}
	}
}

// Ghosts lie up to 1/ghostGapShare of their prefix apart.
const ghostGapShare = 8

// findPrefix sets the members of a reach that describe what other conversations begin with.
func (m *Match) findPrefix(r *Reach) {
	size := int64(m.tables.BlockSize)
	r.Shared = m.Shared
	if len(m.req.Chain) > 0 {
		r.FirstHash = m.req.Chain[0]
	}
	blocks := int(r.Seen / size)
	if r.TurnHash != 0 || r.Seen%size != 0 || blocks == 0 || blocks > len(m.req.Chain) {
		return
	}
	r.PrefixHash = m.req.Chain[blocks-1]
	r.Beyond = min(size, m.req.Bytes-r.Seen) / 2
	gap := size
	if r.Mapped < r.Seen {
		gap = max(size, r.Seen/ghostGapShare)
	}
	for _, mark := range m.req.Marks { // a shared prefix mostly ends with a message
		if beyond := mark.Bytes - r.Seen; beyond >= 0 && beyond < gap && mark.Bytes < m.req.Bytes {
			r.Beyond = beyond
		}
	}
}
