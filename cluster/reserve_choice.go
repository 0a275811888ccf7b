package cluster

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
)

const (
	// maxRefusals bounds the calls of one reservation: after this many refusals, the next call has
	// no bound.
	maxRefusals = 12
	// A request pauses after every refusalsPerPause refusals, so that the peers' loads arrive. It
	// waits a random time up to maxJitter, which parts requests that were refused together.
	refusalsPerPause = 3
	maxJitter        = 2 * defaultFlush
	// It also waits a millisecond for each backoffBytes of novel work (0.5 to 2 % of their
	// prefill), up to maxBackoff. That lets small requests go first.
	backoffBytes = 8 << 10
	maxBackoff   = 16 * time.Millisecond
	// leadShare is the part of a backend's lead that may be used up before peers know about it. A
	// request that asks uses half of it, since it starts from loads that are newer than its costs.
	leadShare = 0.125
)

// isLastAsk reports whether the next call has no bound, given the number of refusals.
func (a *attempt) isLastAsk(refusals int) bool {
	return refusals >= maxRefusals || a.deadline-a.loads.cfg.Now() < 2*a.lastCall
}

// backOff pauses, and then reads costs and loads again. With outdated costs it waits for a flush of
// the peers, which brings their announcements.
func (a *attempt) backOff(ctx context.Context, outdated bool) {
	cfg := &a.loads.cfg
	pause := time.Duration(a.o.Candidates[a.cheapest().Index].Novel) * time.Millisecond / backoffBytes
	if outdated {
		pause = max(pause, cfg.FlushEvery)
	}
	jitter := time.Duration(cfg.Rand() % uint64(maxJitter))
	a.loads.waiter.wait(ctx, nil, min(pause, maxBackoff)+jitter)
	if a.limited {
		a.loads.catchUp.wait(ctx)
	}
	a.reprice()
	a.copyOrder()
	clear(a.reported[:])
	a.survey()
	a.deadline = cfg.Now() + HealthyFactor*cfg.OwnerBudget
	a.extended = false
}

// validUpTo returns the score up to which the order's costs can be trusted. Requests that this node
// does not know about may share the prefix, which makes a replica cheaper than the order says. A
// replica here is a candidate that lacks the prefix: its novel work is above maxNovel.
func (a *attempt) validUpTo() float64 {
	if a.maxNovel == math.MaxInt64 || a.looksFull() {
		return math.Inf(1)
	}
	best := a.cheapest()
	lead := &a.o.Candidates[best.Index]
	a.s.scores = a.loads.cfg.Ledger.Scores(a.o, a.s.scores[:0])
	replica := math.Inf(1)
	for i, score := range a.s.scores {
		if a.o.Candidates[i].Novel > a.maxNovel {
			replica = min(replica, score)
		}
	}
	return best.Score + max(leadShare/2*(replica-best.Score), clearMargin*a.step(lead))
}

// The owner is notified instead of asked above a lead, in requests of this size. That many unseen
// requests would have to arrive within one flush to change the choice.
const (
	// cachedMargin is for a backend that leads by what it has cached, as for a follow-up. It draws
	// no other node's requests. A wider margin makes follow-ups ask, and the answer is nearly
	// always yes.
	cachedMargin = 1
	// clearMargin is for any other. At 2 the load becomes less even.
	clearMargin = 3
)

// clearWinner returns the candidate whose lead would last if every node did the same. A candidate
// with a limit is none, since only its owner knows whether a slot is free. If ok, the candidate may
// be booked without asking its owner, and is already counted in unaskedBookings.
func (a *attempt) clearWinner() (index int, ok bool) {
	ownerIndex, next := a.cheapestOwner()
	best := &a.s.best[ownerIndex]
	cand := &a.o.Candidates[best.Index]
	if cand.MaxActive > 0 {
		return 0, false
	}
	step, nodes := a.step(cand), float64(a.v.Size())
	spare := min(next, best.Next) - best.Score - cachedMargin*step
	if spare < 0 || a.o.Contested || cand.Novel > a.maxNovel {
		return 0, false
	}
	if !a.leadsByCost(best.Index) {
		spare -= (clearMargin - cachedMargin + nodes) * step // an idle backend attracts the requests of all nodes
	}
	cfg := &a.loads.cfg
	return best.Index, a.loads.unasked.add(cand.Backend, step, leadShare*spare/nodes, cfg.Now(), 2*cfg.FlushEvery)
}

// leadsByCost reports whether candidate i would win without any load.
func (a *attempt) leadsByCost(i int) bool {
	lead := &a.o.Candidates[i]
	limit := lead.Cost + a.step(lead)
	for k := range a.o.Candidates {
		if k != i && a.o.Candidates[k].Cost < limit {
			return false
		}
	}
	return true
}

// unaskedBookings sums up, by backend, the scores or requests that this node has lately added
// without asking.
type unaskedBookings struct {
	mu   sync.Mutex
	sums map[state.BackendNumber]unaskedSum
}

type unaskedSum struct {
	score   float64
	expires time.Duration
}

// add counts a booking and returns true, unless the backend's sum is above limit. A sum lasts for
// window from its first booking.
func (u *unaskedBookings) add(s state.BackendNumber, step, limit float64, now, window time.Duration) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	sum := u.sums[s]
	if now >= sum.expires {
		sum = unaskedSum{expires: now + window}
	}
	if sum.score > limit {
		return false
	}
	sum.score += step
	u.sums[s] = sum
	return true
}

// localMargin is how much busier, in active requests, a backend of this node may be than the
// cheapest and still be chosen without a call. It is below one, so requests stay evenly spread.
// With short conversations on 240 backends and eight nodes, the rule saves a quarter of the calls
// to owners. With 8 backends it saves up to a sixth.
const localMargin = 0.9

// preferLocal books a backend of this node if the cheapest is neither much cheaper nor has more of
// the prompt. If this node is itself the cheapest owner, it books nothing, and attempt.reserve
// decides.
func (a *attempt) preferLocal() (g ledger.Grant, ok bool) {
	if a.v.self >= len(a.s.best) || a.s.best[a.v.self].Index < 0 || a.o.Candidates[a.s.best[a.v.self].Index].Novel > a.maxNovel {
		return g, false
	}
	ownerIndex, _ := a.cheapestOwner()
	own, best := &a.s.best[a.v.self], &a.s.best[ownerIndex]
	unit := a.o.ActiveBytes
	if a.o.ByRequests {
		unit = 1
	}
	if ownerIndex == a.v.self || math.IsInf(own.Score, 1) || a.o.Candidates[own.Index].Novel > a.o.Candidates[best.Index].Novel || own.Score-best.Score > localMargin*unit*a.o.LoadScale {
		return g, false
	}
	a.collectForOwner(a.v.self)
	if g, ok = a.reserveLocal(math.Inf(1)); !ok {
		a.survey() // another request took the last slot
	}
	return g, ok
}

// An order has limits if a candidate has MaxActive. The owner checks a limit and books in one step,
// so such an order differs from others in these ways:
//
//   - No shortcut books a limited backend of another node.
//   - Each call has its own timeout, and follows this node's releases at that owner.
//   - Backends that an owner calls full are excluded for the rest of the reservation.
//   - If all others look full, their owners are still asked, since the loads here may be a flush
//     old.
//   - In place of an unavailable owner, this node books only that owner's backends, and only one
//     that has a free slot by the loads here. See reserve_owner.go.

func hasLimits(o *ledger.Order) bool {
	for i := range o.Candidates {
		if o.Candidates[i].MaxActive > 0 {
			return true
		}
	}
	return false
}

// copyOrder makes the attempt work on a copy of an order with limits, in which it can exclude
// candidates. It follows each change of the caller's order.
func (a *attempt) copyOrder() {
	if !a.limited {
		return
	}
	s := a.s
	candidates := append(s.open.Candidates[:0], a.original.Candidates...)
	s.open = *a.original
	s.open.Candidates = candidates
	a.o = &s.open
	now := a.loads.cfg.Now()
	for i := range candidates {
		c := &candidates[i]
		if slices.Contains(s.excluded, c.Backend) || a.v.owner(c.Backend) == a.v.self && a.loads.isTooNew(c, now) {
			a.exclude(i)
		}
	}
}

// exclude makes candidate i full, so that it scores +Inf and is not offered again.
func (a *attempt) exclude(i int) {
	makeFull(&a.o.Candidates[i])
	a.s.excluded = append(a.s.excluded, a.o.Candidates[i].Backend)
}

// makeFull makes a candidate full at any load.
func makeFull(c *ledger.Candidate) {
	// The ledger takes a candidate for full once its active requests and Bypass, the requests that
	// its engine runs beyond the booked ones, add up to MaxActive. With both at 1, that is so even
	// without a request.
	c.MaxActive, c.Bypass = 1, 1
}

// isExcluded reports whether a candidate is full at any load.
func isExcluded(c *ledger.Candidate) bool { return c.MaxActive > 0 && c.Bypass >= int64(c.MaxActive) }

// excludeCollected excludes the candidates of the last collectForOwner.
func (a *attempt) excludeCollected() {
	for _, i := range a.s.index {
		a.exclude(int(i))
	}
}

// excludeRefused excludes the backends of a refusal as full, and reports whether it named any that
// is still in question. The owner may have got only a short list, or may not own all of it.
func (a *attempt) excludeRefused(figures []wire.Figure) bool {
	before := len(a.s.excluded)
	for _, f := range figures {
		if i := a.candidateIndex(f.Key); a.limited && i >= 0 && !isExcluded(&a.o.Candidates[i]) {
			a.exclude(i)
		}
	}
	return len(a.s.excluded) > before
}

// looksFull reports whether the last survey found no free slot.
func (a *attempt) looksFull() bool { return a.limited && math.IsInf(a.cheapest().Score, 1) }

// askRemainingOwners offers each candidate that is not excluded to its owner, without a bound. Any
// free slot will do, whatever its novel work.
func (a *attempt) askRemainingOwners(ctx context.Context) ledger.Grant {
	a.maxNovel = math.MaxInt64
	owners := len(a.s.best)
	first := int(a.o.Tie % uint64(owners))
	for k := range owners {
		ownerIndex := (first + k) % owners
		for a.collectForOwner(ownerIndex); len(a.s.index) > 0; a.collectForOwner(ownerIndex) {
			excluded := len(a.s.excluded)
			if g, done := a.reserveWithOwner(ctx, ownerIndex, math.Inf(1)); done {
				return g
			}
			if len(a.s.excluded) == excluded {
				break // a faulty owner refuses without naming a backend
			}
		}
	}
	return ledger.Grant{Score: math.Inf(1), Owner: a.loads.cfg.Node, Full: true}
}

// A lone request asks the cheapest owner, with the next owner's score as the bound. Requests that
// choose together would all ask the same owner, and all move on to the same next one. So each of
// them estimates its rivals and the score to which they will fill the backends. That is its bound,
// and it draws a backend in proportion to the room below it.
const (
	// A node may have chanceRivals requests at a time without a burst. Each further one stands for
	// rivalShare of a request at every node.
	chanceRivals = 2
	rivalShare   = 0.5
	// Under steady traffic, the loads lack the requests of up to staleFlushes flushes. Waiting does
	// not help there, so each refusal raises the estimate.
	staleFlushes = 2
	// A contested request accepts a score above the lowest by stepTolerance of its own load, or by
	// loadTolerance of the backend's. Less than a whole step keeps equal requests exactly even.
	stepTolerance = 0.25
	loadTolerance = 0.03
)

// goldenStep is 2^64 over the golden ratio. Its multiples cover the range evenly, however few.
const goldenStep = 0x9e3779b97f4a7c15

// alternative is a candidate that is as good as the cheapest one, apart from its load.
type alternative struct {
	score float64
	step  float64 // what one such request adds to the score
	owner int
}

// room returns how many requests an owner would grant here under a bound.
func (c alternative) room(bound float64) float64 { return max(math.Floor((bound-c.score)/c.step)+1, 0) }

// contenders are this node's requests that ask owners, as their number and their bytes.
type contenders struct {
	mu     sync.Mutex
	asking ledger.Load
	// entered counts the requests that began to ask an owner in this tick and in the two previous
	// ones.
	entered [3]ledger.Load
}

func (c *contenders) enter(bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, sum := range []*ledger.Load{&c.asking, &c.entered[0]} {
		sum.Active++
		sum.Novel += bytes
	}
}

func (c *contenders) leave(bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asking.Active--
	c.asking.Novel -= bytes
}

func (c *contenders) nextTick() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entered = [3]ledger.Load{{}, c.entered[0], c.entered[1]}
}

// count returns how many requests are asking, and how many began to in each of the last two ticks.
// Requests of less than bytes count in part.
func (c *contenders) count(bytes int64) (asking, perTick float64) {
	requests := func(sum ledger.Load) float64 { return min(float64(sum.Active), float64(sum.Novel)/float64(bytes)) }
	c.mu.Lock()
	defer c.mu.Unlock()
	return requests(c.asking), min(requests(c.entered[1]), requests(c.entered[2]))
}

// rivals estimates how many other requests of this size the loads here do not show yet. It errs on
// the low side: too few cost another call, too many an uneven load.
func (a *attempt) rivals(refusals int) float64 {
	asking, perTick := a.loads.contenders.count(a.bytes)
	own, nodes := asking-1, float64(a.v.Size())
	inBurst := (own - chanceRivals) * rivalShare * nodes
	perFlush := (perTick - chanceRivals) * nodes * float64(a.loads.cfg.FlushEvery) / float64(TickInterval)
	return max(own, inBurst, staleFlushes*perFlush*float64(1+refusals), 0)
}

// spread returns the owner to ask and the bound, which is at most limit.
func (a *attempt) spread(refusals int, limit float64) (ownerIndex int, bound float64) {
	cheapest, next := a.cheapestOwner()
	best := a.s.best[cheapest]
	lead := &a.o.Candidates[best.Index]
	ceiling := min(a.collectAlternatives(best.Index), limit)
	list, rivals := a.s.alternatives, a.rivals(refusals)
	if len(list) < 2 || rivals == 0 && refusals == 0 {
		return cheapest, min(next, ceiling)
	}
	step := a.step(lead)
	tolerance := max(stepTolerance*step, loadTolerance*(best.Score-lead.Cost))
	bound = min(max(fillLevel(list, rivals+1)-step, best.Score+tolerance), ceiling)
	if bound < next {
		return cheapest, min(next, ceiling)
	}
	return a.loads.drawOwner(list, bound), bound
}

// collectAlternatives lists the alternatives to candidate best, itself included, and returns the
// least score of the other candidates that its owner is not offered.
func (a *attempt) collectAlternatives(best int) (ceiling float64) {
	s, lead := a.s, &a.o.Candidates[best]
	s.scores = a.loads.cfg.Ledger.Scores(a.o, s.scores[:0])
	s.alternatives = s.alternatives[:0]
	ceiling = math.Inf(1)
	for i := range a.o.Candidates {
		c := &a.o.Candidates[i]
		owner := a.v.owner(c.Backend)
		score, step := max(s.scores[i], s.best[owner].Score), a.step(c)
		if math.IsInf(score, 1) {
			continue // it is full
		}
		if step > 0 && c.Novel <= lead.Novel && 2*c.Novel >= lead.Novel && c.Cost <= lead.Cost+step {
			s.alternatives = append(s.alternatives, alternative{score, step, owner})
		} else if owner != a.v.owner(lead.Backend) || c.Novel > a.maxNovel {
			ceiling = min(ceiling, score)
		}
	}
	return ceiling
}

// fillLevel returns the score that the given number of requests reach if each takes the cheapest
// alternative. It starts from the level of one alternative alone, and shares the requests among
// those below the level until that stops falling.
func fillLevel(list []alternative, requests float64) float64 {
	level := math.Inf(1)
	for _, c := range list {
		level = min(level, c.score+requests*c.step)
	}
	for {
		total, perScore := requests, 0.0
		for _, c := range list {
			if c.score <= level {
				total += c.score / c.step
				perScore += 1 / c.step
			}
		}
		next := total / perScore
		if !(next < level) {
			return level
		}
		level = next
	}
}
