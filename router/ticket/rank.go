package ticket

import (
	"math"
	"math/bits"
	"slices"

	"kvca/internal/heuristic"
	"kvca/router/cost"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/query"
	"kvca/router/tables"
	"kvca/state/cbr"
	"kvca/state/kvindex"
	"kvca/state/session"
)

const (
	// A rank is overloaded when it has more requests than the least loaded one by both margins. Ranks of one
	// engine often step together, so one that is far ahead slows all.
	rankMarginRequests = 4
	rankMarginRatio    = 1.5
	// overloadBytes is what a follow-up pays for each request beyond those margins.
	overloadBytes = 4 << 10
	// New work pays a part of its prompt for each request of the rank, and placedWeight for each byte by which
	// the rank's cache is fuller than the emptiest, up to maxFillCost times its prompt.
	requestShare = 0.25
	placedWeight = 0.5
	maxFillCost  = 1.25
	// Under AutoMaxActive, new work pays prefillingWeight times its least prefill on a rank that computes a prompt of any node. An
	// engine has about one pending prompt for each rank, so a second on one rank leaves another idle.
	prefillingWeight = 4
	// evictionWeight lets the room under --session-wait, which all nodes know exactly, outweigh those estimates.
	evictionWeight = 8
	// storedHistoryBytes is the length that is assumed of what a stored response adds to a prompt.
	storedHistoryBytes = 64 << 10
)

// Rank is the data-parallel rank that computes a request.
type Rank struct {
	// Local is the number to name in the request, from 0 to Count-1. Reported is the number in the engine's
	// metrics and KV events, which is higher on a server that runs a part of a larger group.
	Local, Reported, Count int
}

// rankView is what the decision for a backend knew that the choice of a rank needs. Lengths are bytes of CBR.
type rankView struct {
	// held is the most that any rank holds, by the block map or the session table. With an answer of the KV
	// index it is only what is on its way there.
	held int64
	// shared is the length of the prefix that many conversations begin with.
	shared        int64
	bytesPerToken float64 // 0 unless the KV index has answered for the backend

	rank   Rank
	chosen bool
}

// noteRanks prepares ChooseRank on the eligible backend i.
func (r *planReader) noteRanks(t *Ticket, i int) {
	v := &t.ranks
	v.held = r.Match.Held[i]
	v.shared = r.Match.Shared
	if r.Match.Session.Backend == i {
		v.held = max(v.held, r.Match.Session.Expired)
	}
	if s := r.Eligible.Facts[i].Number; r.Match.Indexed(i) {
		v.bytesPerToken = r.Match.Ratio
		v.held = 0
		if r.Match.Walk.Expected(s) > r.Match.Walk.Matched(s) {
			v.held = r.Match.HeldBy(s)
		}
	}
}

// HasRanks reports whether ChooseRank can choose: the backend has several ranks, the prompt may be cached, and
// the request does not leave that to the engine.
func (t *Ticket) HasRanks(req *query.Request) bool {
	return t.cacheable && t.work != query.WorkNone && !req.AnyRank && (t.Backend.Ranks() > 1 || len(t.ranks.indexedRanks(req, t.Backend)) > 0)
}

// indexedRanks returns what the KV index says of each rank, or nothing if it can't tell them apart.
func (v *rankView) indexedRanks(req *query.Request, b *fleet.Backend) []kvindex.RankMatch {
	if v.bytesPerToken == 0 || req.Index == nil {
		return nil
	}
	matches := req.Index.Held.AppendRanks(nil, b.Number)
	if len(matches) > 0 && matches[0].Rank != 0 && b.Ranks() == 1 {
		return nil // without metrics, only rank 0 shows where the server's numbers begin
	}
	return matches
}

// ChooseRank chooses the rank that is to compute the request, and counts it there until Close. The caller must name
// that rank to the engine. req is the request that was routed, with its chain and the KV index's answer still
// valid. It returns false if HasRanks does, or the ticket is closed. A second call returns the same rank.
func (t *Ticket) ChooseRank(req *query.Request) (Rank, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ranks.chosen || t.closed || !t.HasRanks(req) {
		return t.ranks.rank, t.ranks.chosen
	}
	c := t.newRankChoice(req)
	best := c.reserve(t.Backend.RankLoads(), t.issuer.tables)
	t.ranks.rank = Rank{Local: best, Reported: c.first + best, Count: len(c.held)}
	t.ranks.chosen = true
	t.Decision.Rank = &t.ranks.rank.Local
	rankPrefixesOf(t.issuer.tables, t.Backend).recordPrompt(best, &t.locations)
	if t.context != nil {
		t.entry().SetRank(&t.context.Booking, best)
	}
	t.expectOfRank(c, best)
	if c.place != nil {
		c.place.SettleRank(best)
	}
	return t.ranks.rank, true
}

// Rank returns what ChooseRank has chosen, or false if the engine chooses.
func (t *Ticket) Rank() (Rank, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ranks.rank, t.ranks.chosen
}

// knowsCache reports whether it is known which of the backend's caches has answered.
func (t *Ticket) knowsCache() bool {
	_, chosen := t.Rank()
	return chosen || t.Backend.Ranks() == 1
}

// expectOfRank lowers what is believed of the backend to what one rank holds, so that a prefix on another
// rank is not taken for an evicted one.
func (t *Ticket) expectOfRank(c *rankChoice, rank int) {
	if !c.indexed {
		t.predicted = unpredicted
	}
	if t.predicted != unpredicted {
		t.predicted = int64(c.tokens[rank])
		t.Decision.PredictedTokens = c.tokens[rank]
	}
	if held := int64(c.held[rank]); c.held[rank] < slices.Max(c.held) {
		t.matched = min(t.matched, int(held)/t.issuer.tables.BlockSize)
		t.expectation.held = min(t.expectation.held, held)
		t.expectation.returned = returnedPrompt{}
		t.reach.Here = min(t.reach.Here, held)
		t.reach.IsFresh = false
		t.cached.Store(t.expectation.held)
		t.timing.timesPrefill = false // it computes more than was booked
	}
}

// rankChoice is one choice among the ranks of a backend. The slices are by rank, and lengths are bytes of CBR.
//
// An engine with data-parallel ranks has a cache for each, and its own balancer looks only at their load. So a request that has
// its backend gets a rank there, the one with the least cost in bytes of CBR. That is the part of the prompt which the rank has
// to compute, and:
//
//   - for a follow-up, the requests by which the rank is overloaded. Short conversations leave first.
//   - for new work, the rank's requests and how full its cache is. A shared prefix is copied once its holder has
//     had more work than the copy costs.
//   - under --session-wait, the sessions that it would evict.
//
// The prices of package cost do not fit here. They are for engines that step apart, and that each have a known queue of prefill
// and a mirror. Ranks have neither, and often step together.
type rankChoice struct {
	bytes     float64   // of the prompt
	sequences int64     // of the request, each of which the engine counts
	agent     bool      // the session is expected to grow
	first     int       // see RankLoads
	held      []float64 // what need not be computed
	// tokens is what the KV index says that each rank holds, and indexed whether it follows them all.
	tokens  []int
	indexed bool
	// evicted is what the request would evict of other sessions, as a multiple of its novel work. It is nil
	// without a place.
	evicted []float64
	place   *place.Place
	// continues says that a rank holds more of the prompt than what many conversations share.
	continues bool
	// prefilling is ledger.Memory.PrefillingRanks, and prefillingCost what new work pays on those ranks.
	prefilling     uint64
	prefillingCost float64
}

func (t *Ticket) newRankChoice(req *query.Request) *rankChoice {
	v, loads := &t.ranks, t.Backend.RankLoads()
	matches, count := t.ranks.indexedRanks(req, t.Backend), t.Backend.Ranks()
	c := &rankChoice{bytes: float64(req.Bytes), sequences: t.extraSequences + 1, agent: req.Session.Agent}
	if req.PreviousResponse != 0 {
		c.bytes += storedHistoryBytes
	}
	if count == 1 && len(matches) > 0 {
		count = min(matches[len(matches)-1].Rank+1, session.MaxRanks)
	} else {
		c.first = loads.FirstRank()
	}
	c.tokens = make([]int, count)
	for _, m := range matches {
		if rank := m.Rank - c.first; rank >= 0 && rank < count {
			c.tokens[rank] = m.Tokens
		}
	}
	c.indexed = len(matches) >= count
	limit := v.held
	partlyIndexed := v.bytesPerToken != 0 && !c.indexed
	if partlyIndexed || req.PreviousResponse != 0 {
		limit = math.MaxInt64
	}
	for rank, computed := range rankPrefixesOf(t.issuer.tables, t.Backend).computedByRanks(req, count) {
		held := max(float64(min(computed, limit)), float64(c.tokens[rank])*v.bytesPerToken)
		c.continues = c.continues || req.Phase == cbr.FollowUp && held > float64(v.shared)
		c.held = append(c.held, held)
	}
	if t.context != nil {
		c.prefilling = t.issuer.fleet.Occupancy(t.Backend).PrefillingRanks
		c.prefillingCost = prefillingWeight * max(c.bytes-slices.Max(c.held), 0)
	}
	if req.Place != nil && req.Place.IsSettledBy((*placedTicket)(t)) {
		c.place = req.Place
		c.evicted = c.place.EvictedOnRanks(count)
	}
	return c
}

// reserve counts the request on the cheapest rank, and returns that.
func (c *rankChoice) reserve(l *fleet.RankLoads, shared *tables.Tables) int {
	choice := fleet.RankOrder{Count: len(c.held), Tie: shared.Rand(), Sequences: c.sequences, Price: c.cost, Novel: c.novel}
	if !c.continues && c.agent {
		choice.Growth = cost.SessionGrowth
	}
	return l.Reserve(&choice, shared.Now())
}

func (c *rankChoice) novel(rank int) float64 { return max(c.bytes-c.held[rank], 0) }

// cost prices one rank, whose cache is fuller than the emptiest by so many bytes.
func (c *rankChoice) cost(rank int, requests, leastRequests, fuller float64) float64 {
	cost := c.novel(rank)
	if c.evicted != nil {
		cost += evictionWeight * c.evicted[rank] * min(cost, float64(c.place.Bytes()))
	}
	if c.continues {
		overload := max(requests-max(leastRequests+rankMarginRequests, leastRequests*rankMarginRatio), 0)
		return cost + overloadBytes*overload + requests // the last term orders equal holders
	}
	if c.prefilling&fleet.RankBit(rank) != 0 && heuristic.Uses("rank-prefilling") {
		cost += c.prefillingCost
	}
	if heuristic.Uses("rank-fill") {
		cost += min(placedWeight*fuller, maxFillCost*c.bytes)
	}
	return cost + requestShare*c.bytes*requests
}

// NameResponse remembers the ticket's rank and length under the key of the response that its engine stores. A request that
// goes on from that response gives the key as Request.PreviousResponse. Call it on the goroutine that will call Account.
func (t *Ticket) NameResponse(key session.Key) {
	t.response = key
	if rank, ok := t.Rank(); ok {
		rankPrefixesOf(t.issuer.tables, t.Backend).recordPrefixes(rank.Local, uint64(key))
	}
}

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
