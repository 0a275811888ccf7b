package tenant

import (
	"math/bits"
	"slices"
	"sync"
)

const (
	// recentAnswers is how many lengths are kept of each kind of answer.
	recentAnswers = 4
	// maxAnswerKinds bounds the kinds; at the bound they are all forgotten.
	maxAnswerKinds = 1 << 16
)

// Answer describes the answer that a request asks for.
type Answer struct {
	Model string
	// MaxTokens is the client's limit for each choice, 0 for none. Choices is their number, 0 for one.
	MaxTokens, Choices int64
}

// answerKind is answers that are taken to be alike. Their limits are within a factor of two, so that a tenant's
// short classifications say nothing of its long texts.
type answerKind struct {
	tenant, model string
	limitBits     int
}

// answerLengths has the latest lengths of each kind of answer, in tokens of one choice. They predict the next one, so that a
// limit on tokens can book it before it is written.
type answerLengths struct {
	mu     sync.Mutex
	recent map[answerKind][recentAnswers]int64
}

func (a Answer) kind(t *Tenant) answerKind {
	return answerKind{t.Name, a.Model, bits.Len64(uint64(a.MaxTokens))}
}

// mayLimitTokens reports whether a limit on tokens may apply to the tenant.
func (t *Tenant) mayLimitTokens() bool { return t.Limits.Tokens > 0 || len(t.PerModel) > 0 }

// ExpectedTokens returns the output tokens to book for an answer, over all its choices. A guess that is too high
// refuses a tenant within its limit, while one that is too low only becomes a debt. So it is the shortest of the last
// four answers of its kind, and 0 before there are four. It is 0 for a tenant without a limit on tokens.
func (l *Limiter) ExpectedTokens(t *Tenant, a Answer) int64 {
	if !t.mayLimitTokens() {
		return 0
	}
	l.answers.mu.Lock()
	recent := l.answers.recent[a.kind(t)]
	l.answers.mu.Unlock()
	tokens := slices.Min(recent[:])
	if a.MaxTokens > 0 {
		tokens = min(tokens, a.MaxTokens)
	}
	return tokens * max(a.Choices, 1)
}

// LearnAnswer teaches ExpectedTokens the output tokens of one choice of a whole answer.
func (l *Limiter) LearnAnswer(t *Tenant, a Answer, tokens int64) {
	if !t.mayLimitTokens() || tokens <= 0 {
		return
	}
	l.answers.mu.Lock()
	defer l.answers.mu.Unlock()
	recent, known := l.answers.recent[a.kind(t)]
	if !known && (l.answers.recent == nil || len(l.answers.recent) >= maxAnswerKinds) {
		l.answers.recent = make(map[answerKind][recentAnswers]int64)
	}
	copy(recent[1:], recent[:])
	recent[0] = tokens
	l.answers.recent[a.kind(t)] = recent
}
