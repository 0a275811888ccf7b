package engine

import (
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

func TestRanksInLockstepWaitForEachOther(t *testing.T) {
	const ms = time.Millisecond
	p := Profile{PrefillStep: 10 * ms, DecodeStep: 10 * ms, PerPromptToken: ms, MaxBatchedTokens: 40, KVTokens: 10_000}
	for name, c := range map[string]struct {
		lockstep *Lockstep
		step     time.Duration
	}{
		"independent":    {nil, 10 * ms},
		"nothing shared": {&Lockstep{}, 50 * ms},
		"half shared":    {&Lockstep{Shared: 0.5}, 40 * ms},
	} {
		simtest.Test(t, func(t *testing.T) {
			cfg := ServerConfig{Profile: p, Lockstep: c.lockstep}
			busy := started(t, cfg)
			time.Sleep(time.Minute) // the servers' own clocks would differ
			chat := started(t, cfg)
			checkStep := func(want time.Duration) {
				w := ask(t, chat, "/v1/completions", `{"prompt":"a","max_tokens":50,"ignore_eos":true}`)
				if got := time.Since(w.begin) / 50; (got - want).Abs() > 2*ms {
					t.Errorf("%s: a token takes %v, want %v", name, got, want)
				}
			}
			var clients sync.WaitGroup
			clients.Go(func() { ask(t, busy, "/v1/completions", map[string]any{"prompt": make([]int, 4000), "max_tokens": 1}) })
			time.Sleep(5 * ms)
			checkStep(c.step)
			clients.Wait()
			checkStep(10 * ms)
			busy.Close()
			checkStep(10 * ms)
		})
	}
}
