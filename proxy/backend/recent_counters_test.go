package backend

import (
	"testing"
	"time"
)

func TestRecentCountersLeaveOutThePastAndRestarts(t *testing.T) {
	var r recentCounters
	for _, c := range []struct {
		second        int64
		reading, want float64
	}{{0, 1000, 0}, {10, 1010, 10}, {20, 5, 10}, {30, 8, 13}, {70, 9, 4}, {200, 500, 0}} {
		now := time.Unix(1e9+c.second, 0)
		r.add(Counters{Hits: c.reading}, now)
		if got := r.sum(now).Hits; got != c.want {
			t.Errorf("at %d s: %v hits, want %v", c.second, got, c.want)
		}
	}
}
