package estimate

import (
	"math/bits"
	"sync"
	"time"

	"kvca/state/average"
)

// Answers estimates how many tokens a response will have, with one moving average for each PromptClass. The prior of a
// class is the average over all classes. The first responses to end are the short ones, so they replace the prior only
// gradually, and streams that are still running count too.
type Answers struct {
	mu sync.Mutex // guards streams and begins
	// all excludes prompts below MinPromptBytes, since greetings and health probes say nothing about other requests.
	all     average.Mean
	classes [2 * promptSizes]struct {
		lengths average.Mean
		// streams counts the responses that have begun and not ended, and begins is the sum of their start times.
		streams int64
		begins  time.Duration
	}
}

const (
	// defaultOutputTokens is the typical length of a chat's response.
	defaultOutputTokens = 300
	// A prior counts as guessAnswers responses at first, and as none once settledAnswers responses have ended.
	guessAnswers   = 2
	settledAnswers = 32
	// maxOutputTokens caps a sample. No real response is that long.
	maxOutputTokens = 1 << 18
	// promptSizes is the number of classes by prompt length. From MinPromptBytes on, each class has prompts four times
	// as long as the previous one.
	promptSizes = 6
)

// PromptClass identifies prompts that probably come from the same application, and so get responses of similar length.
type PromptClass uint8

// ClassOf returns the class of a prompt with the given length. followUp says that the prompt contains an earlier
// response.
func ClassOf(bytes int64, followUp bool) PromptClass {
	size := min((bits.Len64(uint64(max(bytes, 0)/MinPromptBytes))+1)/2, promptSizes-1)
	if followUp && size > 0 {
		return PromptClass(promptSizes + size)
	}
	return PromptClass(size)
}

// withPrior returns the mean of some lengths and a prior, and as how many responses that mean counts.
func withPrior(lengths *average.Mean, prior float64) (tokens, answers float64) {
	ended := lengths.Weight()
	guesses := guessAnswers * max(1-ended/settledAnswers, 0)
	return (ended*lengths.Or(0) + guesses*prior) / (ended + guesses), ended + guesses
}

// BeginStream counts a response that began at the given time. Call EndStream with the same arguments, however the
// response ends.
func (a *Answers) BeginStream(c PromptClass, at time.Duration) { a.countStreams(c, 1, at) }

// EndStream undoes BeginStream.
func (a *Answers) EndStream(c PromptClass, began time.Duration) { a.countStreams(c, -1, -began) }

func (a *Answers) countStreams(c PromptClass, streams int64, begins time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.classes[c].streams += streams
	a.classes[c].begins += begins // may wrap around, since only a difference is read
}

// Add learns from a complete response. limit is the client's token limit, or 0. A response that a low limit has
// truncated is ignored, because it says nothing about other responses.
func (a *Answers) Add(c PromptClass, tokens, limit int64) {
	if limit > 0 && tokens >= limit {
		if usual, _ := a.ofEnded(Query{Class: c}); float64(limit) < usual {
			return
		}
	}
	length := float64(min(max(tokens, 0), maxOutputTokens))
	a.classes[c].lengths.Add(Tokens, length)
	if c != 0 {
		a.all.Add(Tokens, length)
	}
}

// ofEnded is withPrior for q's class. Before any response has ended, the prior is at least half of the limit.
func (a *Answers) ofEnded(q Query) (tokens, answers float64) {
	guess := max(q.Guess, defaultOutputTokens)
	if !a.all.Known() && !a.classes[q.Class].lengths.Known() {
		guess = max(guess, float64(min(q.Limit, maxOutputTokens))/2)
	}
	ofAll, _ := withPrior(&a.all, guess)
	return withPrior(&a.classes[q.Class].lengths, ofAll)
}

// Query describes the request whose response length is wanted.
type Query struct {
	Class PromptClass
	// Limit is the client's token limit, or 0.
	Limit int64
	// Guess is the prior in tokens, if it is above the default. Responses that have ended soon outweigh it.
	Guess float64
	// StepSeconds is as in Snapshot. At 0, running streams don't count, and Now is not needed.
	StepSeconds float64
	Now         time.Duration
}

// Expected returns the expected length of a response, in tokens.
func (a *Answers) Expected(q Query) float64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	tokens, answers := a.ofEnded(q)
	// The tokens that running streams have so far are a lower bound, so they can only raise the mean.
	if c := &a.classes[q.Class]; c.streams > 0 && q.StepSeconds > 0 {
		written := (time.Duration(c.streams)*q.Now - c.begins).Seconds() / q.StepSeconds
		tokens = max(tokens, min((answers*tokens+written)/(answers+float64(c.streams)), maxOutputTokens))
	}
	if q.Limit > 0 {
		return min(tokens, float64(q.Limit))
	}
	return tokens
}

// Mean returns the mean length of recent responses, in tokens. Prompts below MinPromptBytes count only while no others
// have been answered. learned is false if the result is the default.
func (a *Answers) Mean() (tokens float64, learned bool) {
	of := &a.all
	if !of.Known() {
		of = &a.classes[0].lengths
	}
	tokens, _ = withPrior(of, defaultOutputTokens)
	return tokens, of.Known()
}
