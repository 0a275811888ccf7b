package feed

import "time"

// minExpected is how many requests must pass without an event before silence is suspicious. A
// single one may have been a full cache hit.
const minExpected = 3

// silenceDetector notices that requests flow and no events come.
type silenceDetector struct {
	expected int
	waiting  bool
	since    time.Duration
	silent   bool

	any  bool // an event ever came
	last time.Duration
}

// expect counts requests that must cause events. An event that came a while before
// may have been theirs: requests end later than their blocks are stored.
func (s *silenceDetector) expect(now time.Duration, n int, limit time.Duration) {
	if s.any && now-s.last < limit {
		return
	}
	s.expected = min(s.expected+n, minExpected)
	if s.expected == minExpected && !s.waiting {
		s.waiting, s.since = true, now
	}
}

// noteEvent is called when an event came.
func (s *silenceDetector) noteEvent(now time.Duration) { *s = silenceDetector{any: true, last: now} }

// clear restarts the count, since no event could arrive while the socket was down.
func (s *silenceDetector) clear() { *s = silenceDetector{any: s.any, last: s.last} }

func (s *silenceDetector) tick(now, limit time.Duration) {
	if s.waiting && now-s.since >= limit {
		s.silent = true
	}
}

func (s *silenceDetector) deadline(limit time.Duration) time.Duration {
	if s.waiting && !s.silent {
		return max(s.since+limit, 1)
	}
	return 0
}
