package lag

import (
	"testing"
	"time"
)

func TestOnlyLastingDelaysCount(t *testing.T) {
	for name, c := range map[string]struct {
		delay, every time.Duration
		times        int
		after, want  time.Duration
	}{
		"tolerated":      {delay: Tolerated, every: time.Second, times: 20},
		"each second":    {delay: 300 * time.Millisecond, every: time.Second, times: 5, want: 300 * time.Millisecond},
		"not yet":        {delay: 300 * time.Millisecond, every: time.Second, times: 4},
		"now and then":   {delay: 300 * time.Millisecond, every: 3 * time.Second, times: 20},
		"one long pause": {delay: time.Minute, every: time.Minute, times: 1},
		"long rounds":    {delay: 4 * time.Second, every: 4 * time.Second, times: 2, want: 4 * time.Second},
		"over":           {delay: 300 * time.Millisecond, every: time.Second, times: 20, after: 6 * time.Second},
	} {
		var m Meter
		now := time.Unix(1e9, 5e8)
		for range c.times {
			now = now.Add(c.every)
			m.Add(now.Add(-c.delay), now)
		}
		if got := m.Lasting(now.Add(c.after)); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
