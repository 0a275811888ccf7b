package estimate

import (
	"math/bits"
	"sync"
	"time"

	"kvca/state/average"
)

// Answers estimates how many tokens an answer will have, for each PromptClass. A class begins with the mean of all others.
// The first answers to end are the short ones, so they are trusted only gradually, and streams that still run count too.
type Answers struct {
	mu sync.Mutex
	// all leaves out the prompts below MinPromptBytes, since greetings and probes say nothing of the rest.
	all     average.Mean
	classes [2 * promptSizes]struct {
		lengths average.Mean
		// streams counts the answers that have begun and not ended, and begins is the sum of the times of their begins.
		streams int64
		begins  time.Duration
	}
}

const (
	// defaultOutputTokens is a chat's reply.
	defaultOutputTokens = 300
	// guessAnswers is the weight of the prior in each average, as a number of responses.
	guessAnswers = 2
	// maxOutputTokens is more than any answer has.
	maxOutputTokens = 1 << 18
	// promptSizes is the number of classes by length. From MinPromptBytes on, each has prompts four times as long as the one before.
	promptSizes = 6
)

// PromptClass stands for prompts that probably come from one application, and so get similar answers.
type PromptClass uint8

// ClassOf returns the class of a prompt of so many bytes. followUp says that it has an earlier answer in it.
func ClassOf(bytes int64, followUp bool) PromptClass {
	size := min((bits.Len64(uint64(max(bytes, 0)/MinPromptBytes))+1)/2, promptSizes-1)
	if followUp && size > 0 {
		return PromptClass(promptSizes + size)
	}
	return PromptClass(size)
}

// BeginStream counts an answer that has begun at a time. Call EndStream with the same arguments however it ends.
func (a *Answers) BeginStream(c PromptClass, at time.Duration) { a.countStreams(c, 1, at) }

// EndStream undoes BeginStream.
func (a *Answers) EndStream(c PromptClass, began time.Duration) { a.countStreams(c, -1, -began) }

func (a *Answers) countStreams(c PromptClass, streams int64, begins time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.classes[c].streams += streams
	a.classes[c].begins += begins // may wrap around, since only a difference is read
}

// Add learns from a whole answer of so many tokens, with the client's limit or 0. An answer that a low
// limit has cut off says nothing of the others.
func (a *Answers) Add(c PromptClass, tokens, limit int64) {
	if limit > 0 && tokens >= limit && float64(limit) < a.ofEnded(c, 0) {
		return
	}
	length := float64(min(max(tokens, 0), maxOutputTokens))
	a.classes[c].lengths.Add(Tokens, length)
	if c != 0 {
		a.all.Add(Tokens, length)
	}
}

// ofEnded is lengths.mean for a class. Before any answer has ended, half of the limit is expected.
func (a *Answers) ofEnded(c PromptClass, limit int64) float64 {
	guess := float64(defaultOutputTokens)
	if !a.all.Known() && !a.classes[c].lengths.Known() {
		guess = max(guess, float64(min(limit, maxOutputTokens))/2)
	}
	return a.classes[c].lengths.With(a.all.With(guess, guessAnswers), guessAnswers)
}

// Query describes the request whose answer's length is wanted.
type Query struct {
	Class PromptClass
	// Limit is the client's, in tokens, or 0.
	Limit int64
	// StepSeconds is as in Snapshot. At 0, running streams don't count, and Now is not needed.
	StepSeconds float64
	Now         time.Duration
}

// Expected is the length of an answer in tokens.
func (a *Answers) Expected(q Query) float64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	tokens := a.ofEnded(q.Class, q.Limit)
	// What streams have written so far is a lower bound, so it can only raise the mean.
	if c := &a.classes[q.Class]; c.streams > 0 && q.StepSeconds > 0 {
		answers := c.lengths.Weight() + guessAnswers
		written := (time.Duration(c.streams)*q.Now - c.begins).Seconds() / q.StepSeconds
		tokens = max(tokens, min((answers*tokens+written)/(answers+float64(c.streams)), maxOutputTokens))
	}
	if q.Limit > 0 {
		return min(tokens, float64(q.Limit))
	}
	return tokens
}

// Mean is the mean length of recent answers in tokens. Prompts below MinPromptBytes count only while no others have been answered.
// learned is false for the default.
func (a *Answers) Mean() (tokens float64, learned bool) {
	if a.all.Known() {
		return a.all.Or(0), true
	}
	return a.classes[0].lengths.Or(defaultOutputTokens), a.classes[0].lengths.Known()
}
