package plan

import (
	"cmp"
	"math"
	"slices"

	"kvca/bench/sim"
)

// find returns the complete run on that many engines, or nil if there was none.
func (u *Setup) find(engines int) *Point { return pointOn(u.Curve, engines) }

func pointOn(runs []Point, engines int) *Point {
	if i := slices.IndexFunc(runs, func(p Point) bool { return p.Engines == engines }); i >= 0 {
		return &runs[i]
	}
	return nil
}

func byEngines(a, b Point) int { return a.Engines - b.Engines }

// on returns the complete run on that many engines, and simulates it if there was none.
func (u *Setup) on(engines int, s *simulator, w *sizing) Point {
	if p := u.find(engines); p != nil {
		return *p
	}
	p := w.judge(engines, s.run(u.configOn(engines), w.played), w.want)
	u.add(p)
	return p
}

func (u *Setup) configOn(engines int) sim.Config {
	cfg := u.config
	cfg.Backends = engines
	return cfg
}

func (u *Setup) add(whole Point) {
	u.stopped = slices.DeleteFunc(u.stopped, func(p Point) bool { return p.Engines == whole.Engines })
	u.Curve = append(u.Curve, whole)
	slices.SortFunc(u.Curve, byEngines)
}

// runs returns the complete runs and the latest search's stopped runs, sorted by fleet size.
func (u *Setup) runs() []Point {
	return slices.SortedFunc(slices.Values(slices.Concat(u.Curve, u.stopped)), byEngines)
}

// try simulates a fleet size for the search, unless that has been done. A run on the largest fleet
// is never stopped early, since relaxed targets may be derived from it.
func (u *Setup) try(engines int, s *simulator, w *sizing) {
	if engines == w.most {
		u.on(engines, s, w)
	}
	if pointOn(u.runs(), engines) != nil {
		return
	}
	if p := w.tryFleet(u.configOn(engines), w.played, w.want, u.targets, s); p.isStopped {
		u.stopped = append(u.stopped, p)
	} else {
		u.add(p)
	}
}

// tierMargin is the fraction of a busy CPU tier that a fleet must be able to spare. An engine whose
// sessions outgrow its tier computes them again and again, and chance decides how evenly sessions
// spread. So one run on nearly full tiers promises little.
const tierMargin = 0.1

// checkTierMargin repeats a run that relies on a busy CPU tier, with a tier that is smaller by
// tierMargin. It reports whether it made a new run.
func (u *Setup) checkTierMargin(engines int, s *simulator, w *sizing) (isNew bool) {
	at := u.find(engines)
	if at.TierHitRate < busyTierShare || at.withLessTier != nil {
		return false
	}
	smaller := Setup{config: u.config}
	smaller.config.CPUTier *= 1 - tierMargin
	at.withLessTier = new(smaller.on(engines, s, w))
	return true
}

// size sets Needed, or else Useful. Its searches start at a fleet of guess engines.
func (u *Setup) size(guess int, s *simulator, w *sizing) {
	defer s.progress.SetupsDone.Add(1)
	switch {
	case u.Needed > 0: // chooseEngines has sized it
	case w.reachable == nil:
		u.Needed = u.fewest(guess, w.targets, s, w)
	default:
		u.Useful = u.fewest(guess, *w.reachable, s, w)
	}
	if u.Needed+u.Useful > 0 {
		return
	}
	if own := u.reachable(s, w); own != nil {
		u.Useful = u.fewest(w.most/2, *own, s, w)
	}
}

// reachable returns relaxed targets that the largest fleet meets. It returns nil if the largest
// fleet is much better than one of half its size, because still more engines may then meet the
// user's targets.
func (u *Setup) reachable(s *simulator, w *sizing) *Targets {
	near := w.targets.near(u.on(w.most, s, w))
	if !near.metBy(u.on(w.most/2, s, w)) {
		return nil
	}
	return &near
}

// trustedSteps is how many steps of a search use interpolation alone. From then on, every second
// step bisects the range.
const trustedSteps = 6

// fewest returns the smallest number of engines that meets the targets, or 0 if none does. A run
// takes seconds, so each step interpolates between the runs so far to try the fleet that should
// just meet the targets. If 8 engines score 0.77 and 64 score 1.14, it tries 29.
func (u *Setup) fewest(guess int, t Targets, s *simulator, w *sizing) int {
	if t != u.targets {
		u.targets = t
		u.stopped = nil
	}
	u.try(max(guess, w.least), s, w)
	for step := 0; s.err == nil; step++ {
		tooFew, enough := u.bracket(w)
		switch {
		case enough == tooFew+1:
			if !u.checkTierMargin(enough, s, w) {
				return enough
			}
		case tooFew == w.most:
			if !u.trySmallerFleets(s, w) {
				return 0
			}
		default:
			next, ok := t.fleetAt(1, u.runs())
			upTo := cmp.Or(enough, w.most+1)
			if !ok || step >= trustedSteps && step%2 == 0 {
				next = math.Sqrt(float64(max(tooFew, 1) * upTo))
			}
			u.try(fleetWithin(next, tooFew+1, upTo-1), s, w)
		}
	}
	return 0
}

func fleetWithin(engines float64, least, most int) int {
	return int(math.Ceil(min(max(engines, float64(least)), float64(most))))
}

// bracket returns enough, the smallest fleet that has met the search's targets or 0, and tooFew,
// the largest fleet below it that has missed them.
func (u *Setup) bracket(w *sizing) (tooFew, enough int) {
	tooFew = w.least - 1
	for _, p := range u.runs() {
		switch {
		case p.Engines < w.least:
		case u.targets.score(p) >= 1:
			return tooFew, p.Engines
		default:
			tooFew = p.Engines
		}
	}
	return tooFew, 0
}

// trySmallerFleets halves the largest fleet for as long as the score improves, and reports whether
// one has met the targets. A smaller fleet is better if each further engine has to compute the
// shared prompts again.
func (u *Setup) trySmallerFleets(s *simulator, w *sizing) bool {
	best := u.targets.score(u.on(w.most, s, w))
	for engines := w.most / 2; engines >= w.least; engines /= 2 {
		score := u.targets.score(u.on(engines, s, w))
		if score >= 1 || score <= best {
			return score >= 1
		}
		best = score
	}
	return false
}

// guessFrom estimates the setup's fleet size from the runs of a setup that is already sized. It
// assumes that their scores differ by the same factor at all sizes. Both must have their Today.
func (u *Setup) guessFrom(sized *Setup, w *sizing) int {
	t := cmp.Or(w.reachable, &w.targets)
	level := t.score(sized.Today) / t.score(u.Today)
	fleet, ok := t.fleetAt(level, sized.runs())
	if !ok || math.Abs(level-1) < sameScore {
		fleet = float64(cmp.Or(sized.Needed, sized.Useful, w.most))
	}
	return fleetWithin(math.Round(fleet), w.least, w.most)
}

// sameScore is the relative difference up to which the scores of two setups count as equal.
const sameScore = 0.02

// throughputSlack keeps the score of a fleet that serves everything finite.
const throughputSlack = 0.02

// score is 1 for a run that just meets the targets, and less for one that misses them. It is 0.5 at
// twice the target TTFT, for example. A run with a busy CPU tier scores no more than the same run
// with a smaller tier.
func (t Targets) score(p Point) float64 {
	score := min(t.TTFT/p.TTFTP90, (1-t.Throughput+throughputSlack)/(1-min(p.Throughput, 1)+throughputSlack))
	if t.TPOT > 0 {
		score = min(score, t.TPOT/p.TPOTP90)
	}
	switch {
	case p.isStopped:
		return min(score, math.Nextafter(1, 0))
	case p.withLessTier != nil:
		return min(score, t.score(*p.withLessTier))
	}
	return score
}

// fleetAt estimates the fleet size that reaches a score. It interpolates linearly in the logarithm
// of the size, between the first run that reaches the score and the previous one, or extrapolates
// from the two runs at the nearer end. ok is false unless the score rises with the size.
func (t Targets) fleetAt(score float64, runs []Point) (engines float64, ok bool) {
	if len(runs) < 2 {
		return 0, false
	}
	i := 1
	for i < len(runs)-1 && t.score(runs[i-1]) < score && t.score(runs[i]) < score {
		i++
	}
	a, b := runs[i-1], runs[i]
	slope := (t.score(b) - t.score(a)) / math.Log(float64(b.Engines)/float64(a.Engines))
	return float64(a.Engines) * math.Exp((score-t.score(a))/slope), slope > 0
}
