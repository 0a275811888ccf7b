package session

import "time"

// A trainer may empty a cache at the engine, where the gateway can't see it. Each prompt in that cache then misses once. With
// 70 sessions those are 70 misses, and yet they say nothing about the cache's size.
//
// What tells such a flush from a cache that is too small is the time. After a flush, all prompts from before it miss, and all
// later ones hit. In a cache that is too small, some older prompts survive, or later ones miss too.
const (
	// minFlushMisses is how many prompts must miss together to show a flush.
	minFlushMisses = 3
	// minLaterHits is how many later prompts must hit, at least, to show that the cache works again. A quick session is back
	// before the slow ones have missed.
	minLaterHits = 8
	// A suspected flush is ruled out once its doubts reach the number of its misses. A prompt that has survived it, or a later
	// one that misses, is strongDoubt. One that was running may have been computed again by the engine, and is weakDoubt.
	strongDoubt = 4
	weakDoubt   = 1
	// No flush is suspected unless recent lookups have hit more often than minHitRate. The rate is over about hitRateMemory
	// lookups, and begins at firstHitRate, so that it takes seven hits to get there.
	minHitRate    = 0.8
	firstHitRate  = 0.75
	hitRateMemory = 32
)

// Lookup is a turn that expected its session's previous prompt in a cache. Times are since the node's epoch.
type Lookup struct {
	PreviousBegan, PreviousEnded, Began time.Duration
	Missed                              bool
}

// FlushFilter decides which misses of one cache show that it is too small. The zero value is ready. It has no lock.
type FlushFilter struct {
	hitRateGain float64 // over firstHitRate
	// flushedAt is the time of the latest flush that was confirmed, or 0.
	flushedAt time.Duration
	suspected suspectedFlush
}

// suspectedFlush has no misses while there is none.
type suspectedFlush struct {
	at                        time.Duration // when the first of its misses began
	misses, doubts, laterHits int
}

// Add takes a lookup as its turn ends, and returns how many misses count from now on. That is 0 for a miss that a flush may
// explain. It is more than 1 when such a flush is ruled out, and -1 when one is confirmed: its first miss has counted.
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

// weigh takes a lookup that the flush does not explain as a miss.
func (s *suspectedFlush) weigh(l Lookup) {
	switch {
	case l.Missed:
		s.doubts += strongDoubt
	case l.PreviousBegan >= s.at:
		s.laterHits++
	case l.Began < s.at: // it has looked before the flush
	case l.PreviousEnded < s.at:
		s.doubts += strongDoubt
	default:
		s.doubts += weakDoubt
	}
}

// judge ends the suspicion if the evidence suffices, and returns the misses that count because of that.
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
