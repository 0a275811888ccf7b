package kvindex

import (
	"slices"

	"kvca/state"
	"kvca/state/enginehash"
)

// Match is how much of a prompt a backend holds.
type Match struct {
	// Tokens are the leading tokens held, whole blocks of them, and never the last token: engines
	// compute at least that token again.
	Tokens int
	// Rank is the data-parallel rank that holds them.
	Rank int
	// BlockSize is how many tokens a block has there, 0 while nothing was stored.
	BlockSize int
	// TierTokens splits Tokens by the fastest tier that each block is in.
	TierTokens [Tiers]int
	// Checkpoints says that the source reports its checkpoints, so that Tokens end at one.
	Checkpoints bool
	// PastCheckpoint are the tokens after Tokens whose blocks are held too, but give no hit.
	PastCheckpoint int
}

// Result is what is held of one prompt. The zero value is ready for Lookup, which
// may use it again and again and then allocates nothing; it belongs to one goroutine at a
// time.
type Result struct {
	view  *view
	rows  []row // by backend number
	stamp uint32
	asOf  uint64 // Index.stores before the lookup
	// byRank has the matches of all backends with several ranks.
	byRank []sourceMatch

	walk walk
	keys []uint64 // of the prompt, as far as the walk has come
	work keyer
	size int // tokens a block of the family that is looked at
}

// row is a compact Match. It is valid only if its stamp is the Result's.
type row struct {
	stamp  uint32
	rank   int32
	tokens int32
	past   int32
	slower [Tiers - 1]int32
}

// Of is what a backend holds: what its best rank holds. ok is false where the index
// has no live source of it, and so knows nothing.
func (r *Result) Of(s state.BackendNumber) (m Match, ok bool) {
	if r.view == nil || !r.view.hasLiveSource(s) {
		return Match{}, false
	}
	if int(s) < len(r.view.layouts) {
		l := r.view.layouts[s]
		m.BlockSize = int(l.blockSize)
		m.Checkpoints = l.checkpoints != nil && l.checkpoints.reported.Load()
	}
	if int(s) >= len(r.rows) || r.rows[s].stamp != r.stamp {
		return m, true
	}
	row := &r.rows[s]
	m.Tokens, m.Rank = int(row.tokens), int(row.rank)
	m.PastCheckpoint = int(row.past)
	m.TierTokens[GPU] = m.Tokens
	for t, n := range row.slower {
		m.TierTokens[t+1] = int(n)
		m.TierTokens[GPU] -= int(n)
	}
	return m, true
}

// RankMatch is how many leading tokens of a prompt one data-parallel rank holds.
type RankMatch struct{ Rank, Tokens int }

type sourceMatch struct {
	sourceRef
	tokens int
}

// AppendRanks appends a match for each live rank of a backend, by number. It appends nothing for
// a backend with a single one.
func (r *Result) AppendRanks(dst []RankMatch, s state.BackendNumber) []RankMatch {
	if r.view == nil || len(r.view.ranks[s]) < 2 {
		return dst
	}
	ranks, from := r.view.ranks[s], len(dst)
	for _, rank := range ranks {
		dst = append(dst, RankMatch{Rank: rank})
	}
	for _, m := range r.byRank {
		if m.number == s {
			at, _ := slices.BinarySearch(ranks, int(m.rank))
			dst[from+at].Tokens = max(dst[from+at].Tokens, m.tokens)
		}
	}
	return dst
}

// begin empties the result for a lookup, and returns its view.
func (r *Result) begin(x *Index) *view {
	r.asOf = x.stores.Load()
	r.view, r.byRank = x.view.Load(), r.byRank[:0]
	if r.stamp++; r.stamp == 0 {
		clear(r.rows)
		r.stamp = 1
	}
	return r.view
}

// add notes what one source holds. The best of a backend counts: most tokens, most past its
// checkpoint, least of them in slow tiers, then the lowest rank.
func (r *Result) add(at sourceRef, tokens, pastCheckpoint int, slower [Tiers - 1]int32) {
	for int(at.number) >= len(r.rows) {
		r.rows = append(r.rows, make([]row, int(at.number)+1-len(r.rows))...)
	}
	if at.hasSiblings {
		r.byRank = append(r.byRank, sourceMatch{at, tokens})
	}
	old := &r.rows[at.number]
	now := row{stamp: r.stamp, rank: at.rank, tokens: int32(tokens), past: int32(pastCheckpoint), slower: slower}
	if old.stamp != r.stamp || now.better(old) {
		*old = now
	}
}

func (r *row) better(o *row) bool {
	if r.tokens != o.tokens {
		return r.tokens > o.tokens
	}
	if r.past != o.past {
		return r.past > o.past
	}
	// The slowest tier decides first.
	for t := Tiers - 2; t >= 0; t-- {
		if r.slower[t] != o.slower[t] {
			return r.slower[t] < o.slower[t]
		}
	}
	return r.rank < o.rank
}

// enginePrompt converts p for package enginehash.
func enginePrompt(p *Prompt) *enginehash.Prompt {
	return &enginehash.Prompt{Tokens: p.Tokens, LoRA: p.LoRA, Salt: p.Salt, Media: p.Media}
}
