// Package trial compares the sides of a canary rollout, such as a new engine version and the old
// one, and says which is worse, or that it can't tell yet. A side is a group of backends with a
// share of a model's conversations, or all other backends together.
//
// A [Recorder] adds up what each group has served since the shares were set, here and at the peers.
// [Compare] judges two such [Sums] by their errors, the length of their responses and their time
// per token. Nothing here reads a clock.
//
// Three things make a plain comparison of means unfair, and each has its remedy:
//   - Chance. A measure is judged by an interval of three standard errors, which must lie beyond a
//     tolerance.
//   - Load. A side with few requests on each engine is faster for that reason alone, so times are
//     kept by load.
//   - Conversations. The turns of one conversation are alike and on one side, so a few long ones
//     are not a large sample. Counts are kept in batches of conversations, and the spread between
//     the batches gives the error.
package trial

import (
	"math"
	"time"
)

const (
	batches = 16
	// Loads are grouped in steps of 19 %, from 1 request to 1,024.
	stepsPerDoubling = 4
	loadSteps        = 10*stepsPerDoubling + 1
	// minTimedTokens is the least length of a response whose time per token counts. Shorter ones
	// come in one read.
	minTimedTokens = 5
	// minTokenSeconds is the least time per token that is distinguished from others. Below it the
	// gateway measures itself.
	minTokenSeconds = 100e-6
	// maxSum bounds a peer's numbers, so that no square overflows.
	maxSum = 1e18
)

// Answer is one complete, successful response.
type Answer struct {
	// Conversation is the same for all turns of one conversation, and evenly spread.
	Conversation uint64
	// InheritsSide marks a later turn that may have a Conversation of its own, as after a stored
	// response. Many such turns would look like a large sample, so neither their length counts, nor
	// the non-streaming time that depends on it.
	InheritsSide bool
	// OutputTokens is -1 if the length is unknown, or no text was asked for.
	OutputTokens int64
	// PromptTokens is 0 unless the engine reports what was cached.
	PromptTokens, CachedTokens int64
	Streamed                   bool
	// FirstToken is the time from sending a streamed request to its first token, 0 if unknown.
	FirstToken time.Duration
	// Writing is the time from a stream's first token to its last, or else from sending the request
	// to the response's end. Load is the mean number of requests on the engine during that time,
	// this one included. Both are 0 if unknown.
	Writing time.Duration
	Load    float64
}

// Sums is what one group has served. Peers exchange its JSON form. No number is negative.
type Sums struct {
	Batches [batches]batch `json:"batches"`
	// Streamed and Unstreamed have the times per token. The times of non-streaming responses
	// include the prefill.
	Streamed   timesByLoad `json:"streamed,omitzero"`
	Unstreamed timesByLoad `json:"unstreamed,omitzero"`
	Cached     mean        `json:"cached"`      // cached tokens for each prompt token
	FirstToken mean        `json:"first_token"` // in seconds
	Load       mean        `json:"load"`
}

// mean is a sum, and the count by which to divide it.
type mean struct {
	Sum   float64 `json:"sum,omitzero"`
	Count float64 `json:"count,omitzero"`
}

func (m *mean) add(other mean) {
	m.Sum += bounded(other.Sum)
	m.Count += bounded(other.Count)
}

// value is 0 without a count.
func (m mean) value() float64 { return m.Sum / max(m.Count, 1) }

func bounded(n float64) float64 { return min(max(n, 0), maxSum) }

// batch has the attempts of some of the conversations.
type batch struct {
	Errors mean `json:"errors,omitzero"` // failed attempts for each attempt
	Length mean `json:"length,omitzero"` // output tokens for each response
}

// timesByLoad has one step for each range of loads.
type timesByLoad [loadSteps]loadStep

// loadStep sums up responses that were generated at similar load, which is the number of requests
// on the engine. A time is kept as the logarithm of its ratio to minTokenSeconds, so that a few
// stalls hardly move the mean.
type loadStep struct {
	Count   float64 `json:"count,omitzero"`
	Loads   float64 `json:"loads,omitzero"`
	Logs    float64 `json:"logs,omitzero"`
	Squares float64 `json:"squares,omitzero"` // of the logarithms
}

func (s *loadStep) add(other loadStep) {
	s.Count += bounded(other.Count)
	s.Loads += bounded(other.Loads)
	s.Logs += bounded(other.Logs)
	s.Squares += bounded(other.Squares)
}

func (t *timesByLoad) addTime(perToken, load float64) {
	load = max(load, 1)
	step := min(int(math.Round(stepsPerDoubling*math.Log2(load))), loadSteps-1)
	log := math.Log(max(perToken/minTokenSeconds, 1))
	t[step].add(loadStep{Count: 1, Loads: load, Logs: log, Squares: log * log})
}

// AddAnswer counts a response.
func (s *Sums) AddAnswer(a *Answer) {
	b := &s.Batches[a.Conversation%batches]
	b.Errors.Count++
	if a.OutputTokens >= 0 && !a.InheritsSide {
		b.Length.add(mean{float64(a.OutputTokens), 1})
	}
	s.Cached.add(mean{float64(a.CachedTokens), float64(a.PromptTokens)})
	if a.FirstToken > 0 {
		s.FirstToken.add(mean{a.FirstToken.Seconds(), 1})
	}
	if a.Load > 0 {
		s.Load.add(mean{a.Load, 1})
	}
	switch {
	case a.Load <= 0 || a.Writing <= 0 || a.OutputTokens < minTimedTokens:
	case a.Streamed:
		s.Streamed.addTime(a.Writing.Seconds()/float64(a.OutputTokens-1), a.Load)
	case !a.InheritsSide:
		s.Unstreamed.addTime(a.Writing.Seconds()/float64(a.OutputTokens), a.Load)
	}
}

// AddError counts an attempt that has failed, before its response or within it.
func (s *Sums) AddError(conversation uint64) { s.Batches[conversation%batches].Errors.add(mean{1, 1}) }

// Add adds other sums, which may be a peer's.
func (s *Sums) Add(other *Sums) {
	for i, b := range other.Batches {
		s.Batches[i].Errors.add(b.Errors)
		s.Batches[i].Length.add(b.Length)
	}
	for i := range loadSteps {
		s.Streamed[i].add(other.Streamed[i])
		s.Unstreamed[i].add(other.Unstreamed[i])
	}
	s.Cached.add(other.Cached)
	s.FirstToken.add(other.FirstToken)
	s.Load.add(other.Load)
}

// Answers counts the complete, successful responses.
func (s *Sums) Answers() int64 {
	attempts := s.errors().total()
	return int64(max(attempts.Count-attempts.Sum, 0))
}

func (s *Sums) errors() (b batchedMean) {
	for i := range b {
		b[i] = s.Batches[i].Errors
	}
	return b
}

func (s *Sums) lengths() (b batchedMean) {
	for i := range b {
		b[i] = s.Batches[i].Length
	}
	return b
}

// Figures are a group's responses since the shares were set. Its JSON form is part of
// /cluster/status. A figure is nil if no response shows it.
type Figures struct {
	Answers int64 `json:"answers"`
	// Errors are attempts that failed, including those within a stream, and even if another backend
	// then served the request.
	Errors int64 `json:"errors"`
	// OutputTokens is the mean length of a response.
	OutputTokens *float64 `json:"output_tokens"`
	// Load is the mean number of requests on an engine while it generated a response.
	Load *float64 `json:"load"`
	// CachedShare is the share of the prompt tokens that came from the cache, 0 to 1.
	CachedShare *float64 `json:"cached_share"`
	// TTFT is the mean time to the first token, and TPOT the geometric mean of the time per later
	// token. Both come from streams, at any load.
	TTFT *float64 `json:"ttft_ms"`
	TPOT *float64 `json:"tpot_ms"`
}

// Figures computes the figures for status.
func (s *Sums) Figures() Figures {
	figure := func(m mean, unit float64) *float64 {
		if m.Count == 0 {
			return nil
		}
		return new(m.value() * unit)
	}
	f := Figures{
		Answers: s.Answers(), Errors: int64(s.errors().total().Sum), OutputTokens: figure(s.lengths().total(), 1),
		Load: figure(s.Load, 1), CachedShare: figure(s.Cached, 1), TTFT: figure(s.FirstToken, 1000),
	}
	if all := s.Streamed.total(); all.Count > 0 {
		f.TPOT = new(1000 * all.seconds())
	}
	return f
}
