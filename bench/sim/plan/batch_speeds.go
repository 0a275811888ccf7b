package plan

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"kvca/bench/sim/engine"
)

// BatchSpeed is an engine's decode speed per request at a given batch size.
type BatchSpeed struct {
	Requests int `json:"requests"`
	// ContextTokens is the context length of each request, or 0 for short contexts.
	ContextTokens int `json:"context_tokens,omitempty"`
	// Speed is in tokens a second, for each request.
	Speed float64 `json:"decode_tokens_per_s"`
}

// Bounds of what ParseBatchSpeeds accepts.
const (
	maxBatchSpeeds               = 32
	maxBatchRequests             = 1 << 16
	maxBatchContextTokens        = 1 << 24
	minBatchSpeed, maxBatchSpeed = 0.01, 1e7
)

// givenError is the assumed relative error of a speed that the user has measured.
const givenError = 0.02

// BatchSpeeds is the value of --batch-speeds.
type BatchSpeeds []BatchSpeed

// ParseBatchSpeeds reads a list such as "16=61.2,64=40,16x8000=52", whose last item is for contexts
// of 8,000 tokens. It returns nil for "". Its error names the first item that is malformed or out
// of bounds.
func ParseBatchSpeeds(text string) (list BatchSpeeds, err error) {
	if text == "" {
		return nil, nil
	}
	items := strings.Split(text, ",")
	if len(items) > maxBatchSpeeds {
		return nil, fmt.Errorf("%d items: want %d at most", len(items), maxBatchSpeeds)
	}
	for _, item := range items {
		b, ok := parseBatchSpeed(strings.TrimSpace(item))
		if !ok {
			return nil, fmt.Errorf("%q: want 2 to %d requests and the tokens a second of each, such as 16=60, or 16x8000=52 with contexts of 8000 tokens",
				item, maxBatchRequests)
		}
		list = append(list, b)
	}
	return list, nil
}

func parseBatchSpeed(item string) (b BatchSpeed, ok bool) {
	batch, speed, _ := strings.Cut(item, "=")
	requests, tokens, hasTokens := strings.Cut(batch, "x")
	// An unparsable number becomes 0 or very large, and so fails the bounds checks.
	b.Requests, _ = strconv.Atoi(requests)
	b.ContextTokens, _ = strconv.Atoi(tokens)
	b.Speed, _ = strconv.ParseFloat(speed, 64)
	if hasTokens && (b.ContextTokens < 1 || b.ContextTokens > maxBatchContextTokens) {
		return b, false
	}
	return b, b.Requests >= 2 && b.Requests <= maxBatchRequests && b.Speed >= minBatchSpeed && b.Speed <= maxBatchSpeed
}

// String formats the list in the syntax of ParseBatchSpeeds.
func (list BatchSpeeds) String() string {
	items := make([]string, len(list))
	for i, b := range list {
		items[i] = strconv.Itoa(b.Requests)
		if b.ContextTokens > 0 {
			items[i] += "x" + strconv.Itoa(b.ContextTokens)
		}
		items[i] += "=" + rate(max(b.Speed, minBatchSpeed))
	}
	return strings.Join(items, ",")
}

// on returns the same batches with the speeds that they have on a profile.
func (list BatchSpeeds) on(p *engine.Profile) (speeds BatchSpeeds) {
	for _, b := range list {
		b.Speed = p.TokensPerStep() / p.StepTime(b.Requests, b.Requests*b.ContextTokens).Seconds()
		speeds = append(speeds, b)
	}
	return speeds
}

// penaltyOf returns the penalty for how far a growth misses these speeds. loneStep is the engine's
// step time for a single request, in seconds.
func (list BatchSpeeds) penaltyOf(g growth, loneStep float64) (sum float64) {
	for _, b := range list {
		step := loneStep * g.stepAt(load{requests: float64(b.Requests), contextTokens: float64(b.Requests) * float64(b.ContextTokens)})
		sum += math.Pow(math.Log(step*b.Speed)/givenError, 2)
	}
	return sum
}
