package ticket

import (
	"math/bits"

	"kvca/router/internal/fleet"
	"kvca/router/internal/query"
	"kvca/router/internal/tables"
	"kvca/state/session"
)

// rankPrefixes is one backend's part of the table of ranks: which of its ranks have computed which prefixes.
type rankPrefixes struct {
	tables  *tables.Tables
	backend session.Key
}

func rankPrefixesOf(t *tables.Tables, b *fleet.Backend) rankPrefixes {
	return rankPrefixes{t, session.NameKey(b.ID)}
}

// isRung reports whether a prefix of so many blocks is remembered for every prompt: 1, 2, 3, 4, 6, 8, 12 and so on.
// Two prompts that begin alike thus meet at two thirds of what they share, or later.
func isRung(blocks int) bool { return blocks>>bits.TrailingZeros(uint(blocks)) <= 3 }

// recordPrompt remembers that a rank computes the request's prompt: its rungs, and its end, where the next turn
// goes on. That turn may lack the last block.
func (p rankPrefixes) recordPrompt(rank int, l *locations) {
	prefixes := make([]uint64, 0, 32)
	for i, hash := range l.chain {
		if isRung(i+1) || i >= len(l.chain)-2 {
			prefixes = append(prefixes, hash)
		}
	}
	if l.mark != 0 {
		prefixes = append(prefixes, l.mark)
	}
	p.recordPrefixes(rank, prefixes...)
}

func (p rankPrefixes) recordPrefixes(rank int, prefixes ...uint64) {
	entries := make([]session.RankEntry, len(prefixes))
	for i, prefix := range prefixes {
		entries[i] = session.RankEntry{Key: session.RankKey(p.backend, prefix, rank), Holders: 1 << (rank % session.RanksPerEntry)}
	}
	p.tables.Ranks.Record(entries)
}

// computedByRanks returns how many leading bytes of the request each of count ranks is known to have computed.
// It may have evicted them since.
func (p rankPrefixes) computedByRanks(req *query.Request, count int) []int64 {
	computed := make([]int64, count)
	lookUp := func(prefix uint64, bytes int64) (found bool) {
		for base := 0; base < count; base += session.RanksPerEntry {
			holders := p.tables.Ranks.Holders(session.RankKey(p.backend, prefix, base))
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
			found = lookUp(req.Chain[blocks-1], int64(blocks*p.tables.BlockSize)) || found
		}
	}
	return computed
}
