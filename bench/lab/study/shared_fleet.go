package study

import (
	"fmt"
	"math"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/trace"
	"kvca/router/fleet"
)

const sharedFleetIntro = `Tenants share two 70b engines with 131,072 tokens of KV memory each. A chat of class 1 arrives
each second, beside a batch of class 9. "Chunks" is vLLM's --long-prefill-token-threshold 512. A batch's throughput is against that
without a queue and without chunks. Under a number, the chats also reserve 10 % of the slots.`

// Each batch keeps the engines busy for longer than busyTime.
var (
	longBatch   = trace.Batch{Client: "long", Workers: 160, Questions: 2, PromptTokens: 19_000, AnswerTokens: 200}
	shortBatch  = trace.Batch{Client: "short", Workers: 400, Questions: 12, PromptTokens: 400, AnswerTokens: 600}
	prefixBatch = trace.Batch{Client: "prefixes", Workers: 400, Questions: 16, PromptTokens: 400, AnswerTokens: 300, Documents: 4, DocumentTokens: 16_000}
	batches     = []trace.Batch{longBatch, shortBatch, prefixBatch}
)

const (
	busyTime   = 3 * time.Minute
	twoBatches = "short-and-long"
)

func chatsBeside(b trace.Batch) string { return "chats-beside-" + b.Client }

// generateSharedFleet returns nil for a workload of another section.
func generateSharedFleet(k traceKey) *trace.Trace {
	if k.workload == twoBatches {
		return trace.SharedFleet(k.seed, 0, shortBatch, longBatch)
	}
	for _, b := range batches {
		if k.workload == chatsBeside(b) {
			return trace.SharedFleet(k.seed, busyTime, b)
		}
	}
	return nil
}

// smallFleet is the setup of the two engines. play(1, 0) runs all of the workload at its own pace, on one node.
func smallFleet(workload string, tenants ...sim.Tenant) setup {
	s := scenario{workload, "70b"}.play(1, 0)
	s.Backends = 2
	s.Profile.KVTokens = 131_072
	s.Tenants = tenants
	s.QueueWait = 10 * time.Minute
	return s
}

func maxActive(n int) func(*setup) { return func(s *setup) { s.MaxActive = n } }

func autoMaxActive(s *setup) { s.MaxActive = fleet.AutoMaxActive }
func smallChunks(s *setup)   { s.Profile.MaxChunkTokens = 512 }

func sharedFleet(r *runner, out *report.Writer) {
	var verdicts report.Writer
	chats := &report.Table{Header: []string{"batch", "--max-active", "chats' first token, s: median", "p90", "batch's throughput"}}
	for _, b := range batches {
		r.addChatsBeside(b, chats, &verdicts)
	}
	shares := &report.Table{Header: []string{"weights, short : long", "--max-active", "short prompts' share of the used memory"}}
	for _, weight := range []float64{1, 3} {
		s := smallFleet(twoBatches, sim.Tenant{Name: shortBatch.Client, Weight: weight}, sim.Tenant{Name: longBatch.Client})
		name, due, got := fmt.Sprint(weight, " : 1"), weight/(weight+1), r.shortShare(s.with(autoMaxActive))
		shares.Add(name, "64", fmt.Sprintf("%.2f", r.shortShare(s.with(maxActive(64)))))
		shares.Add(name, "auto", fmt.Sprintf("%.2f", got))
		verdicts.Goal(math.Abs(got-due), 0.1, "weights of %s: a share of %.2f; within 0.10 of %.2f", name, got, due)
	}
	out.Printf("%s\n%s\n", chats, shares)
	out.Append(&verdicts)
}

func (r *runner) addChatsBeside(b trace.Batch, table *report.Table, verdicts *report.Writer) {
	withReserve := func(percent float64) setup {
		return smallFleet(chatsBeside(b), sim.Tenant{Name: trace.ChatClient, Class: 1, ReservedPercent: percent}, sim.Tenant{Name: b.Client, Class: 9})
	}
	plain := withReserve(0)
	duration := func(r *sim.Result) float64 { return r.Clients[b.Client].DurationS }
	for _, row := range []struct {
		name    string
		setup   setup
		mostP90 float64 // 0 for no promise
	}{
		{"0", plain, 0},
		{"64", withReserve(10).with(maxActive(64)), 0},
		{"auto", plain.with(autoMaxActive), 3},
		{"auto, chunks", plain.with(autoMaxActive, smallChunks), 0.6},
	} {
		got := r.run(row.setup)
		median := got.mean(func(r *sim.Result) float64 { return r.Clients[trace.ChatClient].TTFT.P50 })
		p90 := got.mean(func(r *sim.Result) float64 { return r.Clients[trace.ChatClient].TTFT.P90 })
		throughput := r.run(plain).mean(duration) / got.mean(duration)
		table.Add(b.Client, row.name, fmt.Sprintf("%.2f", median), fmt.Sprintf("%.2f", p90), fmt.Sprintf("%.2f", throughput))
		if row.mostP90 > 0 {
			verdicts.Goal(max(median/0.5, p90/row.mostP90, 0.85/throughput), 1,
				"%s, %s: first tokens after %.2f and %.2f s at %.2f of the throughput; at most 0.5 and %g s at 0.85", b.Client, row.name, median, p90, throughput, row.mostP90)
		}
	}
}

// shortShare returns the short batch's part of the contexts that decode while both batches have a backlog, over all seeds.
func (r *runner) shortShare(s setup) float64 {
	const warmUp = 30 * time.Second
	var short, all float64
	s.OnAnswer = func(a sim.Answer) {
		decoding := max(min(a.Arrived+a.Duration, busyTime)-max(a.Arrived+a.TTFT, warmUp), 0)
		used := float64(a.PromptTokens+a.OutputTokens/2) * decoding.Seconds()
		all += used
		if a.PromptTokens < 2*shortBatch.PromptTokens {
			short += used
		}
	}
	for seed := range r.Seeds {
		s.Seed = uint64(seed + 1)
		if _, err := r.simulate(s); err != nil {
			r.fail(fmt.Errorf("%v, seed %d: %w", s, s.Seed, err))
		}
	}
	return short / all
}
