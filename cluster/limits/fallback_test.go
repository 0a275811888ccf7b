package limits

import (
	"fmt"
	"testing"
	"time"

	"kvca/state/quota"
)

func TestKeysWithinTheirLimitsAreServedWhileNodesChange(t *testing.T) {
	limit := quota.Limit{Requests: 20, Tokens: 20_000, Concurrent: 30, Burst: 2 * time.Second}
	var loads []*quotaLoad
	for i := range 12 { // each has most of its limit at one node
		loads = append(loads, &quotaLoad{
			key: fmt.Sprint("team-", i), limit: limit, rate: onNode(0, 12), estimate: 1000, used: 1000,
			service: 500 * time.Millisecond, span: 15 * time.Second, tick: 250 * time.Millisecond,
		})
	}
	inVirtualTime(t, 47, func(w *world) {
		w.Start(4, 1)
		w.Eventually("together", 20*time.Second, w.Together)
		w.play(func() {
			paused := w.Net.Host(w.Nodes[1].Name)
			paused.Pause()
			time.Sleep(time.Second)
			paused.Resume()
			w.Nodes[2].Kill()
			w.Eventually("others own its keys", 12*time.Second, w.Together)
		}, loads...)
		time.Sleep(time.Second)
	})
	alone := 0
	for _, l := range loads {
		alone += l.alone
		if l.refused > 0 {
			t.Errorf("%s: %d requests were refused", l.key, l.refused)
		}
	}
	if alone == 0 {
		t.Error("no key has lost its owner")
	}
}

func TestNodeThatStaysWithoutTheOwnerFallsBackToItsShare(t *testing.T) {
	inVirtualTime(t, 48, func(w *world) {
		w.Start(2, 1)
		w.Eventually("together", 20*time.Second, w.Together)
		k, admitted := new(quotaKey), make(map[time.Duration]int)
		k.share.RecordDemand(0, quota.Limit{Requests: 10}, 1)
		for now := time.Second / 8; now < 3*wholeLimitFor; now += time.Second / 8 {
			if w.Nodes[0].c.decideDegraded(k, now, 1, "timeout").OK {
				admitted[now/wholeLimitFor]++
			}
		}
		if seconds := wholeLimitFor.Seconds(); !near(float64(admitted[0]), 8*seconds) || !near(float64(admitted[2]), 5*seconds) {
			t.Errorf("admitted %v, want all 8 a second at first, and later half of the limit", admitted)
		}
	})
}
