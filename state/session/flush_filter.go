package session

import "time"

const (
	// minFlushMisses is the number of prompts that must miss together to confirm a flush.
	minFlushMisses = 3
	// minLaterHits is the minimum number of prompts from after the flush that must hit to show that the cache works
	// again. One hit is not enough, because a fast session returns before the slow sessions have had their misses.
	minLaterHits = 8
	// Evidence against a suspected flush is counted in doubts, and the flush is ruled out when it has as many doubts as
	// misses. strongDoubt is added if an older prompt survived the flush, or if a newer prompt misses. weakDoubt is
	// added if the surviving prompt was running during the flush, since the engine may have recomputed it.
	strongDoubt = 4
	weakDoubt   = 1
	// A flush is suspected only if the recent hit rate is above minHitRate. That rate is an exponential moving average
	// over about hitRateMemory lookups. It starts at firstHitRate, from which it takes 7 hits to pass minHitRate.
	minHitRate    = 0.8
	firstHitRate  = 0.75
	hitRateMemory = 32
)

// Lookup describes a turn that expected to find its session's previous prompt in a cache.
type Lookup struct {
	PreviousBegan, PreviousEnded, Began time.Duration
	Missed                              bool
}

// FlushFilter separates the misses that show that a cache is too small from the misses that a cache flush has caused.
//
// An RL trainer, for example, may reset an engine's cache directly, where the gateway cannot see it. Each cached prompt
// then misses once. With 70 sessions that makes 70 misses, none of which says anything about the cache's size.
//
// The filter distinguishes the two cases by timing. After a flush, all prompts from before the flush miss, and all
// later prompts hit. In a cache that is too small, some older prompts survive, or later prompts miss too.
//
// The zero value is ready to use. A FlushFilter is not safe for concurrent use.
type FlushFilter struct {
	hitRateGain float64 // the hit rate minus firstHitRate, so that the zero value works
	// flushedAt is the time of the latest confirmed flush, or 0.
	flushedAt time.Duration
	suspected suspectedFlush
}

// suspectedFlush collects the evidence for and against one flush. misses is 0 while no flush is suspected.
type suspectedFlush struct {
	at                        time.Duration // when the first turn that missed began
	misses, doubts, laterHits int
}

// Add records a lookup when its turn ends, and returns the number of misses to count against the cache's capacity.
//
// The result is 0 for a miss that a flush may explain. When a suspected flush is ruled out, the result includes the
// misses that were withheld. When a flush is confirmed, the result is -1, which takes back its first miss.
func (f *FlushFilter) Add(l Lookup) (misses int) {
	s := &f.suspected
	switch {
	case l.Missed && f.flushedAt > 0 && l.PreviousBegan < f.flushedAt:
		return 0
	case l.Missed && s.misses > 0 && l.PreviousBegan < s.at:
		s.at = min(s.at, l.Began)
		s.misses++
		return 0
	case l.Missed:
		misses = 1
	}
	if s.misses > 0 {
		s.weigh(l)
		misses += f.judge()
	} else if l.Missed && firstHitRate+f.hitRateGain > minHitRate {
		*s = suspectedFlush{at: l.Began, misses: 1}
	}
	f.updateHitRate(misses, !l.Missed)
	return misses
}

// weigh updates the evidence with a hit, or with a miss that the flush does not explain.
func (s *suspectedFlush) weigh(l Lookup) {
	switch {
	case l.Missed:
		s.doubts += strongDoubt
	case l.PreviousBegan >= s.at:
		s.laterHits++
	case l.Began < s.at: // the lookup came before the flush, so it is no evidence
	case l.PreviousEnded < s.at:
		s.doubts += strongDoubt
	default:
		s.doubts += weakDoubt
	}
}

// judge confirms or rules out the suspected flush once there is enough evidence. It returns the resulting correction to
// the number of misses.
func (f *FlushFilter) judge() (misses int) {
	s := f.suspected
	worksAgain := s.laterHits >= max(s.misses/2, minLaterHits)
	switch {
	case s.doubts >= s.misses, worksAgain && s.misses < minFlushMisses:
		misses = s.misses - 1
	case worksAgain:
		misses = -1
		f.flushedAt = s.at
	default:
		return 0
	}
	f.suspected = suspectedFlush{}
	return misses
}

func (f *FlushFilter) updateHitRate(misses int, isHit bool) {
	rate := firstHitRate + f.hitRateGain
	for range misses {
		rate -= rate / hitRateMemory
	}
	if isHit {
		rate += (1 - rate) / hitRateMemory
	}
	f.hitRateGain = rate - firstHitRate
}
