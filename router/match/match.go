// Package match is the second stage of a decision. It finds how much of the prompt each eligible backend holds.
//
// A chat's second turn has 10,000 bytes of CBR. Backend a has served its first turn, and holds 8,000 of them. Backend b knows
// only the system prompt, and holds 2,000. Held is then 8,000 and 2,000, Longest is 8,000, and Shared is 2,000.
//
// The figures come from the block map, or from the KV index where that covers a backend. The session table adds where the
// conversation was served last (session.go). A Reach keeps what was known of the prompt, to explain a miss afterwards (reach.go).
//
// In this package, i is an index among the eligible backends, and s is a backend's number on this node. A backend is expected to
// hold the blocks of the requests that are on their way to it. A block's fan counts the different blocks that have followed it,
// so a large fan marks a shared prefix. A backend's generation grows whenever it loses its cache. Packages router and fleet
// explain the other terms.
package match

import (
	"slices"
	"time"

	"kvca/router/eligible"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/room"
	"kvca/router/tables"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
)

// Match is what the eligible backends hold of a request's prompt.
type Match struct {
	tables *tables.Tables
	tiers  *TierWeights
	req    *query.Query
	set    *eligible.Set

	// Phase is Bootstrap for a request that begins a conversation or has no complete block, and else FollowUp.
	Phase cbr.Phase
	// Held is how many leading bytes each of the eligible need not compute.
	Held    []int64
	Longest int64 // the greatest of them
	// Shared is the length in bytes of CBR of the shared prefix.
	Shared  int64
	Sharers int // its continuations
	// IsSample is true if another request with the same first prompt is waiting for its prefill.
	IsSample bool
	// IndexMatches is what the KV index says of each of the eligible, empty where it says nothing.
	IndexMatches []IndexMatch
	Ratio        float64 // bytes of CBR for each of its tokens
	// Walk is what the block map says of the chain. Its Divergence is the number of leading blocks that any backend is known to hold.
	// Matched is how many one backend holds, and Expected also counts those that are on their way to it.
	Walk     blockmap.Walk
	Mark     Mark
	Session  Session
	SlotView SlotView // for caches that keep one prompt in each slot: whether the last turn's was overwritten

	longestSent int64       // Longest before the correction for slots
	reach       reachFinder // scratch of ReachOn
}

// ClaimedPrefix is a prefix that so many requests at other nodes have just claimed.
type ClaimedPrefix struct {
	Blocks   int
	Requests uint32
}

// New returns an empty match, which serves one decision after another.
func New(t *tables.Tables, tiers *TierWeights) Match {
	return Match{tables: t, tiers: tiers, Session: Session{tables: t}}
}

// Find finds out what the eligible backends hold of the request.
func (m *Match) Find(req *query.Query, set *eligible.Set, sharers []ClaimedPrefix) {
	m.req = req
	m.set = set
	m.Phase = req.Phase
	if len(req.Chain) == 0 {
		m.Phase = cbr.Bootstrap
	}
	m.tables.Locations.Walk(m.req.Chain, m.req.Now, &m.Walk)
	m.findSharedPrefix()
	m.findMark()
	m.computeCached()
	m.IsSample = m.isSample()
	m.Session.find(req, set, m.holdings())
	for _, s := range sharers {
		m.Walk.RaiseFan(s.Blocks, s.Requests)
		m.findSharedPrefix()
	}
	m.longestSent = m.Longest
	m.correctForSlots()
}

// ReachOn returns the reach of a request that goes to the eligible backend i.
func (m *Match) ReachOn(i int) Reach {
	m.reach = reachFinder{
		tables: m.tables, req: m.req, set: m.set, holdings: m.holdings(),
		chosen: i, mappedOnChosen: m.HeldBy(m.set.Facts[i].Number), longestSent: m.longestSent, isSlotLost: m.SlotView.Lost,
	}
	return m.reach.find()
}

// ChainBlocks is the number of blocks that may be matched.
func (m *Match) ChainBlocks() int { return len(m.req.Chain) }

// HeldBy is how many leading bytes of the CBR backend s need not compute: its blocks,
// and the rest of the request before this one, where it served that.
func (m *Match) HeldBy(s state.BackendNumber) int64 {
	blocks := int64(m.Walk.Expected(s)) * int64(m.tables.BlockSize)
	if m.Mark.Bytes > blocks && m.Mark.HeldBy(s) && blocks >= m.Mark.blockBytes {
		return m.Mark.Bytes
	}
	return blocks
}

// computeCached fills Held and Longest. Most requests of a large fleet are known to a
// few of its backends or to none, and only those are looked at.
func (m *Match) computeCached() {
	n := len(m.set.Backends)
	m.Held = slices.Grow(m.Held[:0], n)[:n]
	clear(m.Held)
	m.Longest = 0
	if m.readIndexAnswer(); len(m.IndexMatches) > 0 {
		m.Ratio = m.bytesPerToken()
	}
	if m.req.SkipsCache {
		return
	}
	holders := m.Walk.Holders()
	if len(holders) > n/4 || len(m.IndexMatches) > 0 {
		for i := range m.set.Facts {
			m.computeCachedOf(i)
		}
		return
	}
	m.computeCachedOfHolders(holders)
	if m.Mark.Bytes > 0 {
		m.computeCachedOfHolders(m.Mark.walk.Holders())
	}
}

func (m *Match) computeCachedOfHolders(holders []state.BackendNumber) {
	for _, s := range holders {
		if i := m.set.IndexOf(s); i >= 0 {
			m.computeCachedOf(i)
		}
	}
}

func (m *Match) computeCachedOf(i int) {
	switch {
	case m.Indexed(i):
		m.Held[i] = m.heldByIndex(i)
	case !m.req.LoadOnly:
		m.Held[i] = m.HeldBy(m.set.Facts[i].Number)
	}
	m.Longest = max(m.Longest, m.Held[i])
}

// ExpectsNoHit reports whether no eligible backend is expected to hold any of the prompt. Longest may still be above 0: it
// also has the small chance that an overwritten slot has survived, and blocks that lack a checkpoint.
func (m *Match) ExpectsNoHit() bool {
	if view := &m.SlotView; m.Longest == 0 || view.Known && view.Lost && view.Overwrite.From == 0 && m.Held[view.Home] == m.Longest {
		return true
	}
	if len(m.IndexMatches) == 0 {
		return false
	}
	for i, held := range m.Held {
		s := m.set.Facts[i].Number
		if held > 0 && (!m.Indexed(i) || m.IndexMatches[i].Tokens > 0 || m.Walk.Expected(s) > m.Walk.Matched(s)) {
			return false
		}
	}
	return true
}

// Novel is the prefill work in bytes of CBR that is left where held bytes are
// there already.
func (m *Match) Novel(held int64) int64 { return max(m.req.Bytes-held, 0) }

// NovelOn is the request's prefill on the eligible backend i, in bytes of CBR.
func (m *Match) NovelOn(i int) int64 { return m.Novel(m.Held[i]) }

// IsReplica reports whether s holds the block before the divergence point, counting the turn before
// as learned while a peer's confirmation is still on its way.
func (m *Match) IsReplica(s state.BackendNumber) bool {
	if m.Mark.blockBytes > 0 && m.Mark.Bytes > 0 && m.Mark.walk.Divergence == 0 {
		return m.Mark.HeldBy(s)
	}
	return m.Walk.Divergence > 0 && m.Walk.Matched(s) >= m.Walk.Divergence
}

// isSample reports whether a backend is about to hold the request's whole first prompt, and no answer has confirmed that yet.
func (m *Match) isSample() bool {
	blocks := len(m.req.Chain)
	return m.req.Work == query.WorkAnswer && m.req.Phase != cbr.FollowUp && m.Walk.Divergence < blocks && m.Longest >= int64(blocks*m.tables.BlockSize)
}

// sharedFan is from how many continuations a prefix is shared. A retry or an edit gives a conversation's own
// prompt two.
const sharedFan = 3

// findSharedPrefix sets Shared and Sharers. The shared prefix is the beginning of the prompt that other
// conversations have too, such as a system prompt. The rest is the conversation's own.
func (m *Match) findSharedPrefix() {
	fan := m.Walk.Fan
	blocks := 0
	for blocks < len(fan) && fan[blocks] >= sharedFan {
		blocks++
	}
	m.Shared = int64(blocks * m.tables.BlockSize)
	m.Sharers = 0
	if blocks > 0 {
		m.Sharers = int(fan[blocks-1])
	}
}

// SharedPrefixOf returns the blocks of the request's chain, or of a copy, that other conversations begin with too.
func (m *Match) SharedPrefixOf(chain []uint64) []uint64 {
	return chain[:min(int(m.Shared)/m.tables.BlockSize, len(chain))]
}

// SharedChain returns the blocks whose memory the request can share with others on the eligible backend i. That is less
// than its chain where the engine's blocks are large, or the prompt's pictures small.
func (m *Match) SharedChain(i int, size *room.Size) []uint64 {
	if m.req.SkipsCache || m.set.Facts[i].Slotted {
		return nil
	}
	sharable := size.SharableMemory(m.set.Backends[i].RoomLayout())
	return m.req.Chain[:min(len(m.req.Chain), int(sharable)/m.tables.BlockSize)]
}

// Mark is the longest request that this one continues, among those whose backend
// is known.
type Mark struct {
	Bytes      int64 // its length, 0 where none is known
	blockBytes int64 // its complete blocks' share of that
	walk       blockmap.Walk
	hash       [1]uint64
}

// Hash names that request in the block map. It is valid if Bytes is above 0.
func (m *Mark) Hash() uint64 { return m.hash[0] }

// HeldBy reports whether backend s has served that request.
// It counts a peer's announcement too: a follow-up proves that the turn before was answered,
// and may overtake the confirmation.
func (m *Mark) HeldBy(s state.BackendNumber) bool { return m.walk.Expected(s) > 0 }

// findMark looks a follow-up's marks up, the longest first; those inside blocks
// that are known already add nothing. A request without an answer in it continues
// no other one, even if it repeats one: a short question that many ask is no reason
// to send them all to one backend.
func (m *Match) findMark() {
	m.Mark.Bytes = 0
	if m.req.SkipsCache || m.req.Phase != cbr.FollowUp {
		return
	}
	blockSize := int64(m.tables.BlockSize)
	known := int64(m.Walk.Divergence) * blockSize
	for i := len(m.req.Marks) - 1; i >= 0 && m.req.Marks[i].Bytes > known; i-- {
		m.Mark.hash[0] = m.req.Marks[i].Hash
		m.tables.Locations.Walk(m.Mark.hash[:], m.req.Now, &m.Mark.walk)
		if len(m.Mark.walk.Holders()) > 0 {
			m.Mark.Bytes = m.req.Marks[i].Bytes
			m.Mark.blockBytes = m.Mark.Bytes / blockSize * blockSize
			return
		}
	}
}

// IdleOn returns for how long the eligible backend i has not used the longest known prefix. It is 0 unless i is its only holder.
func (m *Match) IdleOn(i int) time.Duration {
	if !m.IsOnlyHolder(i) {
		return 0
	}
	return m.Walk.Idle
}

// IsOnlyHolder reports whether the eligible backend i has the longest known prefix, and no other backend has.
func (m *Match) IsOnlyHolder(i int) bool {
	return len(m.Walk.Replicas) == 1 && m.Walk.Replicas[0] == m.set.Backends[i].Number
}

// holdings is what Find has found of a prompt, as the input of Session and reachFinder. They only read it. Lengths are bytes of CBR.
type holdings struct {
	held     []int64 // what each of the eligible need not compute
	longest  int64   // the greatest of them
	shared   int64   // the prefix that other conversations have too
	walk     *blockmap.Walk
	mark     *Mark
	hasIndex bool // the KV index has answered
}

func (m *Match) holdings() holdings {
	return holdings{held: m.Held, longest: m.Longest, shared: m.Shared, walk: &m.Walk, mark: &m.Mark, hasIndex: len(m.IndexMatches) > 0}
}

// isIndexed reports whether the KV index decides what a backend holds.
func (h *holdings) isIndexed(f *fleet.Facts) bool { return h.hasIndex && f.Precise }
