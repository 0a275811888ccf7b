package ticket

import (
	"math"
	"math/bits"
	"slices"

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
	// A rank is overloaded when its requests exceed the requests of the least loaded rank by both margins. The ranks of
	// one engine often run in lockstep, so one overloaded rank slows down all of them.
	rankMarginRequests = 4
	rankMarginRatio    = 1.5
	// overloadBytes is the cost to a follow-up of each request beyond those margins.
	overloadBytes = 4 << 10
	// For each request on a rank, a new conversation pays requestShare of its prompt's length. It also pays
	// placedWeight for each byte by which the rank's cache is fuller than the emptiest cache, up to maxFillCost times
	// its prompt's length. Without that cost, conversations that start one at a time would all go to one rank.
	requestShare = 0.25
	placedWeight = 0.5
	maxFillCost  = 1.25
	// Under fleet.AutoMaxActive, a new conversation pays prefillingWeight times its shortest possible prefill on a rank
	// that is already prefilling a prompt from any node. The router keeps about one pending prompt per rank in an
	// engine, so two prompts on one rank leave another rank idle.
	prefillingWeight = 4
	// evictionWeight is the weight of evicting admitted sessions under --session-wait. It is high because all nodes
	// know the cache reservations exactly, whereas the other costs are estimates.
	evictionWeight = 8
	// storedHistoryBytes is the assumed length of the history that a stored response adds to a prompt.
	storedHistoryBytes = 64 << 10
)

// Rank is the data-parallel rank that computes a request.
type Rank struct {
	// Local is the rank to specify in the request, from 0 to Count-1. Reported is the rank's number in the engine's
	// metrics and KV events. It is higher than Local on a server that runs a later part of a larger data-parallel
	// group.
	Local, Reported, Count int
}

// rankView has the results of the routing decision that ChooseRank needs, and the rank that it has chosen.
type rankView struct {
	// held is the longest prefix that any rank has cached, according to the block map or the session table. If the KV
	// index covers the backend, held is set only while a part of the prefix is still being computed.
	held int64
	// shared is the length of the prefix that many conversations begin with.
	shared        int64
	bytesPerToken float64 // 0 unless the KV index has a result for the backend

	rank   Rank
	chosen bool
}

// noteRanks saves the inputs of ChooseRank for the eligible backend i.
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

// HasRanks reports whether ChooseRank can choose a rank: the backend has several ranks, the prompt is cacheable, and
// the request does not leave the choice to the engine.
func (t *Ticket) HasRanks(req *query.Request) bool {
	return t.cacheable && t.work != query.WorkNone && !req.AnyRank && (t.Backend.Ranks() > 1 || len(t.ranks.indexedRanks(req, t.Backend)) > 0)
}

// indexedRanks returns the KV index's match for each rank, or nothing if the index cannot distinguish the ranks.
func (v *rankView) indexedRanks(req *query.Request, b *fleet.Backend) []kvindex.RankMatch {
	if v.bytesPerToken == 0 || req.Index == nil {
		return nil
	}
	matches := req.Index.Held.AppendRanks(nil, b.Number)
	if len(matches) > 0 && matches[0].Rank != 0 && b.Ranks() == 1 {
		return nil // without metrics, the server's first rank is known only if it is rank 0
	}
	return matches
}

// ChooseRank chooses the data-parallel rank for the request, and counts the request on that rank until Close. The
// caller must pass the rank to the engine. req is the routed request, and its chain and KV index result must still be
// valid. The result is false if HasRanks is false, or if the ticket was closed before a rank was chosen. Later calls
// return the same rank.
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

// Rank returns the rank that ChooseRank has chosen, or false if the choice is left to the engine.
func (t *Ticket) Rank() (Rank, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ranks.rank, t.ranks.chosen
}

// knowsCache reports whether it is known which of the backend's caches serves the request. Each rank has its own cache.
func (t *Ticket) knowsCache() bool {
	_, chosen := t.Rank()
	return chosen || t.Backend.Ranks() == 1
}

// expectOfRank reduces the expected cache hit to the prefix that the chosen rank has, so that a prefix on another rank
// is not mistaken for an eviction.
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
		t.timing.timesPrefill = false // the rank computes more than the reserved prefill
	}
}

// rankChoice is one choice among the data-parallel ranks of a backend. Its slices are indexed by rank.
//
// Each rank has its own cache, but the engine's load balancer considers only load. So after the router has chosen a
// backend, it also chooses the rank with the lowest cost, measured in bytes. The cost is the part of the prompt that
// the rank must prefill, plus:
//
//   - for a follow-up, a penalty for each request by which the rank is overloaded. Short conversations therefore move
//     to another rank first.
//   - for a new conversation, penalties for the rank's requests and for the fill level of its cache. A shared prefix is
//     therefore replicated once its rank has received more extra work than a second copy costs.
//   - under --session-wait, a penalty for the sessions that the request would evict.
//
// The model of package cost does not apply here. It assumes engines that run independently, each with a known prefill
// queue and a mirror. Ranks have neither, and often run in lockstep.
type rankChoice struct {
	bytes     float64   // the length of the prompt
	sequences int64     // the engine counts each sequence as a request
	agent     bool      // the session is expected to grow
	first     int       // see fleet.RankLoads.FirstRank
	held      []float64 // the cached prefix, in bytes
	// tokens is each rank's cached prefix according to the KV index. indexed is true if the index covers all ranks.
	tokens  []int
	indexed bool
	// evicted is how much the request would evict of other sessions, as a multiple of its novel bytes. It is nil if the
	// request has no place.
	evicted []float64
	place   *place.Place
	// continues is true for a follow-up of which some rank has more than the shared prefix.
	continues bool
	// prefilling is the bit set ledger.Memory.PrefillingRanks. A new conversation pays prefillingCost on those ranks.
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

// reserve counts the request on the cheapest rank, and returns that rank.
func (c *rankChoice) reserve(l *fleet.RankLoads, shared *tables.Tables) int {
	choice := fleet.RankOrder{Count: len(c.held), Tie: shared.Rand(), Sequences: c.sequences, Price: c.cost, Novel: c.novel}
	if !c.continues && c.agent {
		choice.Growth = cost.SessionGrowth
	}
	return l.Reserve(&choice, shared.Now())
}

func (c *rankChoice) novel(rank int) float64 { return max(c.bytes-c.held[rank], 0) }

// cost returns the cost of one rank. fuller is the number of bytes by which its cache is fuller than the emptiest
// cache.
func (c *rankChoice) cost(rank int, requests, leastRequests, fuller float64) float64 {
	cost := c.novel(rank)
	if c.evicted != nil {
		cost += evictionWeight * c.evicted[rank] * min(cost, float64(c.place.Bytes()))
	}
	if c.continues {
		overload := max(requests-max(leastRequests+rankMarginRequests, leastRequests*rankMarginRatio), 0)
		return cost + overloadBytes*overload + requests // the last term breaks ties between equal cache hits
	}
	if c.prefilling&fleet.RankBit(rank) != 0 {
		cost += c.prefillingCost
	}
	cost += min(placedWeight*fuller, maxFillCost*c.bytes)
	return cost + requestShare*c.bytes*requests
}

// NameResponse sets the key of the response that the engine stores, under which the request's rank and token counts are
// remembered. A request that continues this response passes the key as Request.PreviousResponse. Call NameResponse on
// the goroutine that will call Account.
func (t *Ticket) NameResponse(key session.Key) {
	t.response = key
	if rank, ok := t.Rank(); ok {
		rankPrefixesOf(t.issuer.tables, t.Backend).recordPrefixes(rank.Local, uint64(key))
	}
}

// rankPrefixes is one backend's part of the shared rank table, which records which ranks have computed which prefixes.
type rankPrefixes struct {
	tables  *tables.Tables
	backend session.Key
}

func rankPrefixesOf(t *tables.Tables, b *fleet.Backend) rankPrefixes {
	return rankPrefixes{t, session.NameKey(b.ID)}
}

// isRung reports whether a prefix of the given number of blocks is recorded for every prompt. These lengths, the rungs,
// grow geometrically: 1, 2, 3, 4, 6, 8, 12 and so on. So the longest common rung of two prompts covers at least two
// thirds of their common prefix.
func isRung(blocks int) bool { return blocks>>bits.TrailingZeros(uint(blocks)) <= 3 }

// recordPrompt records that a rank computes the request's prompt. It records the rungs, and the end of the prompt,
// where the next turn continues. The end includes two blocks, because the next turn may not contain the last one.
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

// computedByRanks returns, for each of count ranks, how many leading bytes of the prompt the rank is known to have
// computed. The rank may have evicted them since.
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
