package benchmark

import (
	"cmp"
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"kvca/bench/load"
	"kvca/cmd/kvca/internal/plan"
)

const (
	// speedAnswerTokens is long enough that the requests of a batch run together for most of their time.
	speedAnswerTokens = 96
	// speedRequestTokens is what one of those requests may take of a cache, with its chat template.
	speedRequestTokens = 256
	// speedTimeShare is the part of a run that the batches may take.
	speedTimeShare = 0.03
	// minOverlap is the part of the last answers' time for which most others must run beside them.
	minOverlap = 0.75
)

// batchSizes are the requests that each rank gets at once. A mixture of experts slows down most steeply below 16.
var batchSizes = []int{4, 16, 64}

// measureBatchSpeeds sets BatchSpeeds in the check of the engine with the median speed. All engines at once could overload this
// client. The list ends before the first batch that the engine refuses or does not run at once, or that the run has no time for.
func (b *Benchmark) measureBatchSpeeds(ctx context.Context, checks []EngineCheck) {
	speed := median(checks, func(c EngineCheck) float64 { return c.DecodeSpeed })
	i := slices.IndexFunc(checks, func(c EngineCheck) bool { return c.DecodeSpeed == speed })
	check, client := &checks[i], b.newClient(b.Engines[i].Endpoint)

	deadline := time.Now().Add(seconds(speedTimeShare * cmp.Or(b.Duration, defaultDuration).Seconds()))
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for _, size := range batchSizes {
		requests := size * max(check.Ranks, 1)
		if !check.hasRoomFor(requests) || seconds(speedAnswerTokens/speed) > time.Until(deadline) {
			return
		}
		speed = batchSpeed(ctx, client, requests)
		if speed == 0 {
			return
		}
		check.BatchSpeeds = append(check.BatchSpeeds, plan.BatchSpeed{Requests: size, Speed: speed})
	}
}

// hasRoomFor reports whether a batch fits the engine's slots and cache, as far as those are known.
func (f *Facts) hasRoomFor(requests int) bool {
	return requests <= cmp.Or(f.Slots, MaxSessions) && (f.CacheTokens == 0 || requests*speedRequestTokens <= f.CacheTokens)
}

// batchSpeed sends so many short requests at once, and returns the tokens a second of each. It returns 0 if one fails, or if they
// were not streamed side by side.
func batchSpeed(ctx context.Context, client *load.SessionClient, requests int) float64 {
	type stream struct {
		first, last time.Duration // since the batch began
		tokens      int
	}
	streams, began := make([]stream, requests), time.Now()
	var group errgroup.Group
	for i := range streams {
		group.Go(func() error {
			o := client.Ask(ctx, probeTurn(shortPromptTokens, speedAnswerTokens))
			last := time.Since(began)
			streams[i] = stream{first: last - o.Elapsed + o.Answer.TTFT, last: last, tokens: o.Answer.Output}
			return o.Err
		})
	}
	if group.Wait() != nil {
		return 0
	}
	// Only the quarter that began last counts: the others' prompts were computed by then, and stalled none of its steps.
	slices.SortFunc(streams, func(a, b stream) int { return cmp.Compare(b.first, a.first) })
	counted := streams[:(requests+3)/4]
	var tokens, decoding float64
	for _, s := range counted {
		tokens += float64(max(s.tokens-1, 0)) / float64(len(counted))
		decoding += (s.last - s.first).Seconds() / float64(len(counted))
	}
	lastStart := streams[0].first
	slices.SortFunc(streams, func(a, b stream) int { return cmp.Compare(a.last, b.last) })
	together := streams[requests/4].last - lastStart // with drafts, a few lucky answers end early
	isBuffered := decoding <= lastStart.Seconds()/4
	if isBuffered || together.Seconds() < minOverlap*decoding {
		return 0
	}
	return tokens / decoding
}
