package recording

import (
	"slices"
	"time"

	"kvca/bench/sim/trace"
	"kvca/proxy/status/observe/tap"
)

// renumberer turns requests into lines, replacing hashes with sequential IDs. Hashes cover bytes
// but IDs cover tokens, so a request copies its first IDs from the earlier request with which it
// shares the most, and gets new IDs for the rest. The trace thus shows which prompts share a
// prefix, and reveals nothing of their text.
type renumberer struct {
	lastRequest, lastUnit, lastSession uint64
	byBlock, byEnd                     recent[*earlier] // the latest request that contains that block or mark, and the latest that ends with that mark
	sessions                           recent[uint64]
	engines                            engineNumbers
}

// generationKeys is the size of each of a recent's two generations. For blocks, that is 1 GB of
// distinct prompts.
const generationKeys = 2 << 20

// retryWindow is how long after an unanswered request the same prompt counts as its retry.
const retryWindow = time.Minute

// recent is a map that forgets the keys that were set longest ago.
type recent[V any] struct{ young, old map[uint64]V }

func (m *recent[V]) get(key uint64) V {
	if v, ok := m.young[key]; ok {
		return v
	}
	return m.old[key]
}

func (m *recent[V]) set(key uint64, v V) {
	if m.young == nil || len(m.young) == generationKeys {
		m.young, m.old = make(map[uint64]V), m.young
	}
	m.young[key] = v
}

// maxEngineNumbers limits the number of distinct backends in one file.
const maxEngineNumbers = 1 << 16

// engineNumbers replaces the backends' addresses with numbers. The zero value is empty and ready
// for use.
type engineNumbers map[string]int

// of returns a backend's number, counted from 1. It is 0 for "", and for a new backend once
// maxEngineNumbers are taken.
func (n *engineNumbers) of(backend string) int {
	if *n == nil {
		*n = make(engineNumbers)
	}
	if backend != "" && (*n)[backend] == 0 && len(*n) < maxEngineNumbers {
		(*n)[backend] = len(*n) + 1
	}
	return (*n)[backend]
}

// earlier is what later requests need to know of one that was written.
type earlier struct {
	id, session   uint64
	units         []Run
	input, output int
	bytes         int64
	// gaveUp is when it ended without a complete response, or 0 if it had one.
	gaveUp time.Duration
}

// line returns the trace's line for a request as a gateway has reported it. That report has the
// hashes of the prompt's blocks (Chain), and negative counts for the token counts that the engine
// did not report.
func (n *renumberer) line(r *tap.Request) *Line {
	n.lastRequest++
	l := &Line{
		Version: Version, ID: n.lastRequest, Model: r.Model, Timestamp: r.Began.Milliseconds(),
		TTFT: float64(r.TTFT.Microseconds()) / 1000, Duration: float64(r.Duration.Microseconds()) / 1000,
		Session: n.session(uint64(r.Session.Key)), Parent: n.session(uint64(r.Session.Parent)), Agent: r.Session.Agent,
		FollowUp: r.FollowUp, KVEvents: r.KVEvents, Unanswered: r.Unanswered, Engine: n.engines.of(r.Backend),
	}
	count := func(reported, estimate int64, least, most int) int {
		if reported < 0 {
			reported, l.Estimated = estimate, true
		}
		return min(max(int(reported), least), most)
	}
	l.Input = count(r.PromptTokens, r.Bytes/trace.BytesPerToken, 1, maxTokens)
	l.Output = count(r.OutputTokens, r.Chunks, 1, maxTokens)
	l.Cached = count(r.CachedTokens, int64(r.MatchedShare*float64(l.Input)), 0, l.Input)
	n.setIDs(l, r)
	own := &earlier{id: l.ID, session: l.Session, units: l.Units, input: l.Input, output: l.Output, bytes: max(r.Bytes, 1)}
	if r.Unanswered != "" {
		own.output = 0
		own.gaveUp = r.Began + r.Duration + 1 // never 0
	}
	for _, hash := range r.Chain {
		n.byBlock.set(hash, own)
	}
	for _, mark := range r.Marks {
		n.byBlock.set(mark.Hash, own)
	}
	if len(r.Marks) > 0 {
		n.byEnd.set(r.Marks[len(r.Marks)-1].Hash, own)
	}
	return l
}

func (n *renumberer) session(key uint64) uint64 {
	id := n.sessions.get(key)
	if id == 0 && key != 0 {
		n.lastSession++
		id = n.lastSession
	}
	n.sessions.set(key, id)
	return id
}

// setIDs sets the line's Units, HashIDs and After.
func (n *renumberer) setIDs(l *Line, r *tap.Request) {
	from, tokens := n.longestPrefix(l, r)
	shared := uint64(Units(min(tokens, l.Input)))
	fresh := uint64(Units(l.Input+l.Output)) - shared
	if shared > 0 {
		l.Units, _ = SplitRuns(from.units, shared)
	}
	l.Units = append(l.Units, Run{n.lastUnit + 1, fresh})
	n.lastUnit += fresh
	names := l.Names()
	for end := hashTokens; end <= l.Input; end += hashTokens {
		l.HashIDs = append(l.HashIDs, names[end/trace.UnitTokens-1])
	}
	if l.Input%hashTokens != 0 { // a partial block gets its own ID, because other tools expect one length per ID
		n.lastUnit++
		l.HashIDs = append(l.HashIDs, n.lastUnit)
	}
}

// longestPrefix returns the earlier request that shares most tokens with this one, and how many. It
// sets After and Retries.
func (n *renumberer) longestPrefix(l *Line, r *tap.Request) (from *earlier, tokens int) {
	blocks := 0
	for ; blocks < len(r.Chain) && n.byBlock.get(r.Chain[blocks]) != nil; blocks++ {
		from = n.byBlock.get(r.Chain[blocks])
	}
	if from != nil {
		tokens = int(min(n.sharedBytes(r, blocks), from.bytes) * int64(from.input) / from.bytes)
		if l.FollowUp && l.Session != 0 && l.Session == from.session {
			l.After = from.id
		}
	}
	for i, mark := range slices.Backward(r.Marks) {
		switch turn := n.byEnd.get(mark.Hash); {
		case turn == nil || mark.Bytes < int64(blocks*r.BlockSize):
		case i == len(r.Marks)-1: // the same prompt again
			if turn.gaveUp != 0 && r.Began >= turn.gaveUp && r.Began < turn.gaveUp+retryWindow {
				l.Retries = turn.id
			}
			return turn, turn.input
		default:
			l.After = turn.id
			return turn, turn.input + turn.repeatedOutput(l)
		}
	}
	return from, tokens
}

// sharedBytes estimates the byte at which a request diverges from earlier ones, within the block
// after its known blocks: at the end of a known message, or else in the middle of the block.
func (n *renumberer) sharedBytes(r *tap.Request, knownBlocks int) int64 {
	known := int64(knownBlocks * r.BlockSize)
	for _, mark := range slices.Backward(r.Marks) {
		if mark.Bytes > known && n.byBlock.get(mark.Hash) != nil {
			return mark.Bytes
		}
	}
	return known + int64(r.BlockSize/2)
}

// repeatedOutput returns how many tokens of the response the next turn repeats. If that turn's hit
// ends early, the client or the template has changed the response, such as by dropping its
// reasoning, or the engine's blocks are large. Only the cached part then counts.
func (e *earlier) repeatedOutput(next *Line) int {
	hitEndsEarly := !next.Estimated && next.Cached > e.input-trace.UnitTokens && next.Cached < e.input+e.output/2
	switch {
	case next.Input < e.input+e.output:
		return 0
	case hitEndsEarly:
		return max(next.Cached-e.input, 0)
	}
	return e.output
}
