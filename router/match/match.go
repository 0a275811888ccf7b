// Package match is the second stage of a routing decision. It finds how much of the prompt each eligible backend has
// cached.
//
// For example, the second turn of a chat has 10,000 bytes of CBR, the canonical byte representation of a prompt.
// Backend a served the first turn, and has the first 8,000 bytes cached. Backend b has only the system prompt of 2,000
// bytes, which other conversations use too. Held is then 8,000 for a and 2,000 for b, Longest is 8,000, and Shared is
// 2,000. The bytes that a backend does not hold are novel, which means that it must prefill them.
//
// These lengths come from the block map, which is inferred from the routed traffic, or from the KV index for a backend
// that publishes KV cache events. The session table adds where the conversation was last served (session.go). A Reach
// records what was known about the prompt, in order to explain a cache miss afterwards (reach.go).
//
// # Terms
//
// In this package, i is an index among the eligible backends, and s is a backend's number on this node.
//
//   - A prompt's chain is the list of its block hashes, and a mark is the hash at the end of a message.
//   - A block is matched on a backend once a response has confirmed it. It is expected as soon as a request with that
//     block has been routed there.
//   - A block's fan is the number of different blocks that have followed it, so a large fan indicates a shared prefix.
//   - A backend's mirror is its part of the block map. It is limited to the estimated size of the backend's cache.
//   - A ghost is a record of a block that the block map has dropped, and its fate is the reason for dropping it.
//   - A backend's generation increases whenever it loses its cache.
//   - A slotted backend caches one whole prompt per slot, as llama.cpp does.
//   - A tier is a storage level of the KV cache, such as GPU memory or offloaded CPU memory.
//
// Packages router and fleet explain the other terms.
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

// Match describes how much of a request's prompt the eligible backends have cached.
type Match struct {
	tables *tables.Tables
	tiers  *TierWeights
	req    *query.Query
	set    *eligible.Set

	// Phase is Bootstrap for a request that starts a conversation or has no complete block, and FollowUp otherwise.
	Phase cbr.Phase
	// Held has, for each eligible backend, the length in bytes of the prefix that the backend does not have to prefill.
	Held    []int64
	Longest int64 // the maximum of Held
	// Shared is the length of the shared prefix, in bytes of CBR.
	Shared  int64
	Sharers int // the number of different continuations of the shared prefix
	// Samples is the number of requests that start a conversation with this same prompt and are waiting for its
	// prefill, including this request. It is 0 if there is no other such request.
	Samples int
	// IndexMatches has the KV index's result for each eligible backend. It is empty if the index was not used.
	IndexMatches []IndexMatch
	Ratio        float64 // the prompt's bytes of CBR per token; valid only with IndexMatches
	// Walk is the result of looking up the chain in the block map. Walk.Divergence is the number of leading blocks that
	// are confirmed on any backend. Walk.Matched and Walk.Expected count the leading blocks on one backend.
	Walk     blockmap.Walk
	Mark     Mark
	Session  Session
	SlotView SlotView // whether the last turn was overwritten on a slotted backend

	longestSent int64       // Longest before correctForSlots
	reach       reachFinder // scratch memory for ReachOn
}

// ClaimedPrefix is a prefix of the prompt that concurrent requests on other nodes have just claimed, because they are
// about to prefill it. Requests is the number of these requests.
type ClaimedPrefix struct {
	Blocks   int
	Requests uint32
}

// New returns an empty match, which can be reused for any number of consecutive decisions.
func New(t *tables.Tables, tiers *TierWeights) Match {
	return Match{tables: t, tiers: tiers, Session: Session{tables: t}}
}

// Find fills m with what the eligible backends have cached of the request's prompt. The requests in sharers count as
// further continuations of their prefixes.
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
	m.Samples = m.countSamples()
	m.Session.find(req, set, m.holdings())
	for _, s := range sharers {
		m.Walk.RaiseFan(s.Blocks, s.Requests)
		m.findSharedPrefix()
	}
	m.longestSent = m.Longest
	m.correctForSlots()
}

// ReachOn returns the Reach of the request if it is routed to the eligible backend i.
func (m *Match) ReachOn(i int) Reach {
	m.reach = reachFinder{
		tables: m.tables, req: m.req, set: m.set, holdings: m.holdings(),
		chosen: i, mappedOnChosen: m.HeldBy(m.set.Facts[i].Number), longestSent: m.longestSent, isSlotLost: m.SlotView.Lost,
	}
	return m.reach.find()
}

// ChainBlocks returns the number of complete blocks in the prompt.
func (m *Match) ChainBlocks() int { return len(m.req.Chain) }

// HeldBy returns the length in bytes of the prefix that backend s has cached according to the block map. It counts the
// expected blocks, and also the final partial block of the previous turn if s served that turn.
func (m *Match) HeldBy(s state.BackendNumber) int64 {
	blocks := int64(m.Walk.Expected(s)) * int64(m.tables.BlockSize)
	if m.Mark.Bytes > blocks && m.Mark.HeldBy(s) && blocks >= m.Mark.blockBytes {
		return m.Mark.Bytes
	}
	return blocks
}

// computeCached fills Held and Longest. In a large fleet, most prompts are cached on few backends or on none, so it
// visits only those backends where possible.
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

// ExpectsNoHit reports whether no eligible backend is expected to have a cache hit. Longest may still be above 0,
// because it includes the small chance that an overwritten slot has survived, and blocks that are unusable without a
// checkpoint.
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

// Novel returns the bytes of CBR that remain to be prefilled if the first held bytes are cached.
func (m *Match) Novel(held int64) int64 { return max(m.req.Bytes-held, 0) }

// NovelOn returns the bytes of CBR that the eligible backend i would have to prefill.
func (m *Match) NovelOn(i int) int64 { return m.Novel(m.Held[i]) }

// IsReplica reports whether backend s has the last block before the divergence point, where the confirmed part of the
// prompt ends. The previous turn counts as confirmed even if a peer's confirmation has not arrived yet.
func (m *Match) IsReplica(s state.BackendNumber) bool {
	if m.Mark.blockBytes > 0 && m.Mark.Bytes > 0 && m.Mark.walk.Divergence == 0 {
		return m.Mark.HeldBy(s)
	}
	return m.Walk.Divergence > 0 && m.Walk.Matched(s) >= m.Walk.Divergence
}

// countSamples returns the value of Samples. A request is a further sample if its whole prompt is expected on some
// backend but not yet confirmed by a response. Call it before claims raise the fan, because a claim also counts the
// requests that share only the start of the prompt.
func (m *Match) countSamples() int {
	blocks := len(m.req.Chain)
	isPending := m.Walk.Divergence < blocks && m.Longest >= int64(blocks*m.tables.BlockSize)
	if !isPending || m.req.Work != query.WorkAnswer || m.req.Phase == cbr.FollowUp {
		return 0
	}
	return int(m.Walk.Fan[blocks-1]) + 1
}

// sharedFan is the number of continuations from which a prefix counts as shared. Two are not enough, because a retry or
// an edit gives a single conversation two continuations.
const sharedFan = 3

// findSharedPrefix sets Shared and Sharers. The shared prefix is the start of the prompt that other conversations have
// too, such as a system prompt. The rest of the prompt is the conversation's own text.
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

// SharedPrefixOf returns the blocks of chain that lie within the shared prefix. chain must be the request's chain or a
// copy of it.
func (m *Match) SharedPrefixOf(chain []uint64) []uint64 {
	return chain[:min(int(m.Shared)/m.tables.BlockSize, len(chain))]
}

// SharedChain returns the blocks whose KV memory the request can share with other requests on the eligible backend i.
// The result is shorter than the chain if the engine's blocks are large, or if the prompt's images are small.
func (m *Match) SharedChain(i int, size *room.Size) []uint64 {
	if m.req.SkipsCache || m.set.Facts[i].Slotted {
		return nil
	}
	sharable := size.SharableMemory(m.set.Backends[i].RoomLayout())
	return m.req.Chain[:min(len(m.req.Chain), int(sharable)/m.tables.BlockSize)]
}

// Mark identifies the longest earlier request that this request continues and whose backend is known.
type Mark struct {
	Bytes      int64 // the length of the earlier request, or 0 if there is none
	blockBytes int64 // Bytes, rounded down to complete blocks
	walk       blockmap.Walk
	hash       [1]uint64
}

// Hash returns the key of the earlier request in the block map. It is valid only if Bytes is above 0.
func (m *Mark) Hash() uint64 { return m.hash[0] }

// HeldBy reports whether backend s served the earlier request. A peer's announcement that it routed the request to s is
// enough. The follow-up proves that the earlier request got a response, and may arrive before the peer's confirmation.
func (m *Mark) HeldBy(s state.BackendNumber) bool { return m.walk.Expected(s) > 0 }

// findMark looks up the marks of a follow-up in the block map, starting with the longest. It skips marks within the
// confirmed blocks, which would add nothing. A prompt that contains no response continues no other request, even if it
// repeats one. Otherwise all clients that ask the same short question would be sent to one backend.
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

// IdleOn returns how long the longest known prefix has been unused on the eligible backend i. It returns 0 unless i is
// the only backend with that prefix.
func (m *Match) IdleOn(i int) time.Duration {
	if !m.IsOnlyHolder(i) {
		return 0
	}
	return m.Walk.Idle
}

// IsOnlyHolder reports whether the eligible backend i is the only backend that has the longest known prefix.
func (m *Match) IsOnlyHolder(i int) bool {
	return len(m.Walk.Replicas) == 1 && m.Walk.Replicas[0] == m.set.Backends[i].Number
}

// holdings is a read-only view of the results of Find, for Session and reachFinder. Lengths are in bytes of CBR.
type holdings struct {
	held     []int64 // Match.Held
	longest  int64   // Match.Longest
	shared   int64   // Match.Shared
	walk     *blockmap.Walk
	mark     *Mark
	hasIndex bool // the KV index has a result for the prompt
}

func (m *Match) holdings() holdings {
	return holdings{held: m.Held, longest: m.Longest, shared: m.Shared, walk: &m.Walk, mark: &m.Mark, hasIndex: len(m.IndexMatches) > 0}
}

// isIndexed reports whether the backend's cached prefix comes from the KV index.
func (h *holdings) isIndexed(f *fleet.Facts) bool { return h.hasIndex && f.Precise }
