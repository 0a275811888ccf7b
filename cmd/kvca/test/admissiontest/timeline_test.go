package admissiontest

import (
	"fmt"
	"strings"
	"time"

	"kvca/bench/sim/engine"
)

// printTimeline prints a line after each interval, for as long as the run lasts.
func (w *world) printTimeline(interval time.Duration) {
	fmt.Printf("For each rank: running sequences of %s, waiting ones, KV usage, computed prompt tokens a second, preemptions.\n"+
		"Then the chats that wait for a first token, and the seconds that the interval's first tokens took.\n", strings.Join(w.tenants(), "+"))
	before := map[*engine.Engine]engine.Stats{}
	w.sleepUntil(-interval.Seconds())
	w.eachRank(func(e *engine.Engine) { before[e] = e.Stats() })
	for range time.Tick(interval) {
		line := fmt.Sprintf("%6.1fs", w.now())
		w.eachRank(func(e *engine.Engine) {
			now := e.Stats()
			speed := float64(now.PrefillTokens-before[e].PrefillTokens) / interval.Seconds()
			line += fmt.Sprintf(" | run %6s wait %3d kv %3.0f%% in %6.0f pre %d",
				w.describeRunning(e), e.Queued(), 100*e.KVUsage(), speed, now.Preemptions-before[e].Preemptions)
			before[e] = now
		})
		fmt.Println(line + w.describeChats(w.now()-interval.Seconds()))
	}
}

func (w *world) describeRunning(e *engine.Engine) string {
	var counts []string
	for _, name := range w.tenants() {
		counts = append(counts, fmt.Sprint(e.Account(name).Running))
	}
	return strings.Join(counts, "+")
}

func (w *world) describeChats(since float64) string {
	if w.scenario != withChats {
		return ""
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	waiting := 0
	var firsts []float64
	for _, x := range w.exchanges {
		switch {
		case x.tenant != chatTenant:
		case x.tokens == 0 && !x.ended:
			waiting++
		case x.tokens > 0 && x.first > since:
			firsts = append(firsts, x.first-x.sent)
		}
	}
	return fmt.Sprintf(" | chats %d %.1f", waiting, firsts)
}
