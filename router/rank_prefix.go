package router

import (
	"math/bits"

	"kvca/state/session"
)

// Ranks remembers which data-parallel ranks have computed a prefix: a session.Ranks, or one that also tells the peers.
type Ranks interface {
	Record(entries []session.RankEntry)
	Holders(key uint64) uint64
}

// isRung reports whether a prefix of so many blocks is remembered for every prompt: 1, 2, 3, 4, 6, 8, 12 and so on.
// Two prompts that begin alike thus meet at two thirds of what they share, or later.
func isRung(blocks int) bool { return blocks>>bits.TrailingZeros(uint(blocks)) <= 3 }

// recordRank remembers that a rank computes the request's prompt: its rungs, and its end, where the next turn
// goes on. That turn may lack the last block.
func (t *Ticket) recordRank(rank int) {
	prefixes := make([]uint64, 0, 32)
	for i, hash := range t.chain {
		if isRung(i+1) || i >= len(t.chain)-2 {
			prefixes = append(prefixes, hash)
		}
	}
	if t.mark != 0 {
		prefixes = append(prefixes, t.mark)
	}
	t.recordPrefixes(rank, prefixes...)
}

func (t *Ticket) recordPrefixes(rank int, prefixes ...uint64) {
	backend := session.NameKey(t.Backend.ID)
	entries := make([]session.RankEntry, len(prefixes))
	for i, prefix := range prefixes {
		entries[i] = session.RankEntry{Key: session.RankKey(backend, prefix, rank), Holders: 1 << (rank % session.RanksPerEntry)}
	}
	t.router.cfg.Ranks.Record(entries)
}

// NameResponse remembers the ticket's rank under the key of the response that its engine stores. A request that
// goes on from that response gives the key as Request.PreviousResponse. It does nothing without a rank.
func (t *Ticket) NameResponse(key session.Key) {
	if rank, ok := t.Rank(); ok {
		t.recordPrefixes(rank.Local, uint64(key))
	}
}

// computedByRanks returns how many leading bytes of the request each of count ranks is known to have computed.
// It may have evicted them since.
func (t *Ticket) computedByRanks(req *Request, count int) []int64 {
	computed := make([]int64, count)
	backend := session.NameKey(t.Backend.ID)
	lookUp := func(prefix uint64, bytes int64) (found bool) {
		for base := 0; base < count; base += session.RanksPerEntry {
			holders := t.router.cfg.Ranks.Holders(session.RankKey(backend, prefix, base))
			for ; holders != 0; holders &= holders - 1 {
				if rank := base + bits.TrailingZeros64(holders); rank < count {
					computed[rank] = max(computed[rank], bytes)
					found = true
				}
			}
		}
		return found
	}
	if req.PreviousResponse != 0 {
		lookUp(uint64(req.PreviousResponse), storedHistoryBytes)
		return computed
	}
	for _, mark := range req.Marks {
		lookUp(mark.Hash, mark.Bytes)
	}
	found := false
	for blocks := len(req.Chain); blocks > 0; blocks-- {
		if !found || isRung(blocks) {
			found = lookUp(req.Chain[blocks-1], int64(blocks*t.router.cfg.BlockSize)) || found
		}
	}
	return computed
}
