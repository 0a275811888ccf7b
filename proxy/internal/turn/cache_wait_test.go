package turn

import (
	"testing"
	"time"

	"kvca/bench/simtest"
	"kvca/router"
)

func TestCacheWaitEnds(t *testing.T) {
	for name, c := range map[string]struct{ othersWaitFor, deadline, want time.Duration }{
		"alone, after one round":  {0, time.Hour, time.Second},
		"soon after the others":   {2500 * time.Millisecond, time.Hour, 3 * time.Second},
		"after the last round":    {time.Hour, time.Hour, router.MaxWaitRounds * time.Second},
		"halfway to its deadline": {time.Hour, 5 * time.Second, 2500 * time.Millisecond},
		"within its first round":  {0, time.Second, 500 * time.Millisecond},
	} {
		simtest.Test(t, func(t *testing.T) {
			began, changed := time.Now(), make(chan struct{}, 1)
			wait := newCacheWait(&router.FullError{Backend: router.NewBackend("a", 0), Saves: time.Second}, began.Add(c.deadline))
			defer wait.begin(changed)()
			for wait.lasts() {
				<-changed
				wait.endRound(func() bool { return time.Since(began) < c.othersWaitFor })
			}
			if took := time.Since(began); took != c.want {
				t.Errorf("%s: it ended after %v, want %v", name, took, c.want)
			}
		})
	}
}
