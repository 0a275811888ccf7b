package estimate

import (
	"math/bits"
	"sync"
	"time"
)

// Answers estimates how many tokens an answer will have, for each PromptClass. A class begins with the mean of all others.
// The first answers to end are the short ones, so they are trusted only gradually, and streams that still run count too.
type Answers struct {
	mu sync.Mutex
	// all leaves out the prompts below MinPromptBytes, since greetings and probes say nothing of the rest.
	all     lengths
	classes [2 * promptSizes]struct {
		lengths
		// streams counts the answers that have begun and not ended, and begins is the sum of the times of their begins.
		streams int64
		begins  time.Duration
	}
}

const (
	// defaultOutputTokens is a chat's reply.
	defaultOutputTokens = 300
	// A guess counts as guessAnswers answers at first, and as none once settledAnswers have ended.
	guessAnswers   = 2
	settledAnswers = 32
	// answerMemory is over about how many answers a mean goes. Lengths vary widely.
	answerMemory = 128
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

// lengths are fading sums over answers that have ended.
type lengths struct{ tokens, answers float64 }

func (l *lengths) add(tokens float64) {
	const keep = 1 - 1.0/answerMemory
	l.tokens = keep*l.tokens + tokens
	l.answers = keep*l.answers + 1
}

// mean returns the mean of the answers and a guess, and as how many answers it counts.
func (l *lengths) mean(guess float64) (tokens, answers float64) {
	guesses := guessAnswers * max(1-l.answers/settledAnswers, 0)
	answers = l.answers + guesses
	return (l.tokens + guesses*guess) / answers, answers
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
	a.mu.Lock()
	defer a.mu.Unlock()
	if usual, _ := a.ofEnded(c, 0); limit > 0 && tokens >= limit && float64(limit) < usual {
		return
	}
	length := float64(min(max(tokens, 0), maxOutputTokens))
	a.classes[c].add(length)
	if c != 0 {
		a.all.add(length)
	}
}

// ofEnded is lengths.mean for a class. Before any answer has ended, half of the limit is expected.
func (a *Answers) ofEnded(c PromptClass, limit int64) (tokens, answers float64) {
	guess := float64(defaultOutputTokens)
	if a.all.answers+a.classes[c].answers == 0 {
		guess = max(guess, float64(min(limit, maxOutputTokens))/2)
	}
	ofAll, _ := a.all.mean(guess)
	return a.classes[c].mean(ofAll)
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
	tokens, answers := a.ofEnded(q.Class, q.Limit)
	// What streams have written so far is a lower bound, so it can only raise the mean.
	if c := &a.classes[q.Class]; c.streams > 0 && q.StepSeconds > 0 {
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
	a.mu.Lock()
	defer a.mu.Unlock()
	of := &a.all
	if of.answers == 0 {
		of = &a.classes[0].lengths
	}
	tokens, _ = of.mean(defaultOutputTokens)
	return tokens, of.answers > 0
}
