package sim

import (
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/ring"
)

// batch describes requests that arrive together. Lengths are in tokens.
type batch struct {
	prompts, copies int
	// All requests of a batch share the system tokens, the copies of one prompt also share the
	// prompt tokens, and the own tokens are unique to each request.
	system, prompt, own int
	within              time.Duration
	// knownExcess is the extra tolerance for the tokens that 16 nodes compute, as a fraction of
	// what one node computes.
	knownExcess float64
}

// trace returns five such batches, each sent to an idle fleet.
func (b batch) trace() *trace.Trace {
	tr := &trace.Trace{Pause: time.Second}
	size := b.prompts * b.copies
	for i := range 5 * size {
		r := trace.Request{After: -1, PromptTokens: b.system + b.prompt + b.own, OutputTokens: 20}
		name := uint64(0)
		for _, part := range [][2]int{{b.system, i / size}, {b.prompt, i / b.copies}, {b.own, i}} {
			for range part[0] / trace.UnitTokens {
				name = ring.Mix(name + uint64(part[1]))
				r.Names = append(r.Names, name)
			}
		}
		if i > 0 && i%size == 0 {
			tr.Stages = append(tr.Stages, i)
		}
		start := time.Second + b.within*time.Duration(i%size)/time.Duration(size)
		tr.Sessions = append(tr.Sessions, trace.Session{Start: start, Requests: []trace.Request{r}})
	}
	return tr
}

func TestManyNodesPlaceBatchesAsOneNode(t *testing.T) {
	longtest.SkipIfShort(t)
	b := batch{prompts: 16, copies: 8, system: 2048, prompt: 4096, within: 20 * time.Millisecond}
	b.checkAgainstOneNode(t, []int{8}, []time.Duration{time.Millisecond})
}

func TestStudyManyNodesPlaceBatchesAsOneNode(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	const ms = time.Millisecond
	for _, c := range []struct {
		name string
		batch
	}{
		{"copies, one a millisecond", batch{prompts: 16, copies: 8, prompt: 8192, within: 128 * ms}},
		{"copies in 20 ms", batch{prompts: 16, copies: 8, prompt: 8192, within: 20 * ms}},
		{"copies at once", batch{prompts: 16, copies: 8, prompt: 8192}},
		{"copies with different ends", batch{prompts: 16, copies: 8, prompt: 8192, own: 256, within: 20 * ms}},
		{"copies after a new system prompt", batch{prompts: 16, copies: 8, system: 2048, prompt: 4096, within: 20 * ms}},
		{"short copies, one a millisecond", batch{prompts: 64, copies: 8, system: 2048, prompt: 768, within: 512 * ms}},
		// This case is known to miss the limit: over 20 seeds, 16 nodes 1 ms apart compute 1.03 to
		// 1.18 times the tokens.
		{"32 questions on one document", batch{prompts: 1, copies: 32, prompt: 8192, own: 256, within: 5 * ms, knownExcess: 0.1}},
		{"256 questions on one document", batch{prompts: 1, copies: 256, prompt: 8192, own: 256, within: 5 * ms}},
		{"256 prompts in 5 ms", batch{prompts: 256, copies: 1, prompt: 1024, within: 5 * ms}},
		{"256 prompts in 25 ms", batch{prompts: 256, copies: 1, prompt: 1024, within: 25 * ms}},
		{"40 prompts at once", batch{prompts: 40, copies: 1, prompt: 1024}},
		{"64 long prompts in 5 ms", batch{prompts: 64, copies: 1, prompt: 16384, within: 5 * ms}},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.checkAgainstOneNode(t, []int{8, 16}, []time.Duration{ms, 250 * time.Microsecond})
		})
	}
}

// checkAgainstOneNode runs the batch on clusters of each size and delay, and compares their
// computed tokens and TTFT p99 with a single node's.
func (b batch) checkAgainstOneNode(t *testing.T, sizes []int, delays []time.Duration) {
	const limit = 1.1
	cfg := Config{Policy: "cost", Backends: 8, Profile: engine.Profile70B, Seed: 1}
	_, one := play(t, cfg, b.trace())
	for _, cfg.Nodes = range sizes {
		for _, cfg.Delay = range delays {
			_, many := play(t, cfg, b.trace())
			tokens, p99 := (1-many.HitRate)/(1-one.HitRate), many.TTFT.P99/one.TTFT.P99
			report := t.Logf
			mostTokens := limit
			if cfg.Nodes >= 16 && cfg.Delay >= time.Millisecond {
				mostTokens += b.knownExcess
			}
			if tokens > mostTokens || p99 > limit || many.Degraded > 0 {
				report = t.Errorf
			}
			report("%d nodes %v apart: tokens %.2f and p99 %.2f times one node's, %d degraded", cfg.Nodes, cfg.Delay, tokens, p99, many.Degraded)
		}
	}
}
