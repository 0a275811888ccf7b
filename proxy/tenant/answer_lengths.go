package tenant

import (
	"math/bits"
	"sync"
)

const (
	// Until an answer has ended, one is expected to reach the client's limit, up to maxGuess tokens. Many
	// clients name a limit that they never come near. Without a limit it is defaultGuess, a chat's reply.
	defaultGuess = 300
	maxGuess     = 4096
	// newAnswerWeight is the weight of the latest answer in the mean.
	newAnswerWeight = 0.25
	// maxAnswerKinds bounds the means; at the bound they are all forgotten.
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

// answerLengths has the recent mean length of each kind of answer, in tokens of one choice.
type answerLengths struct {
	mu    sync.Mutex
	means map[answerKind]float64
}

func (a Answer) kind(t *Tenant) answerKind {
	return answerKind{t.Name, a.Model, bits.Len64(uint64(a.MaxTokens))}
}

// mayLimitTokens reports whether a limit on tokens may apply to the tenant.
func (t *Tenant) mayLimitTokens() bool { return t.Limits.Tokens > 0 || len(t.PerModel) > 0 }

// ExpectedTokens returns the output tokens to book for an answer, over all its choices. It is 0 for a tenant
// without a limit on tokens.
func (l *Limiter) ExpectedTokens(t *Tenant, a Answer) int64 {
	if !t.mayLimitTokens() {
		return 0
	}
	l.answers.mu.Lock()
	mean, learned := l.answers.means[a.kind(t)]
	l.answers.mu.Unlock()
	tokens := int64(mean)
	switch {
	case a.MaxTokens > 0 && learned:
		tokens = min(tokens, a.MaxTokens)
	case a.MaxTokens > 0:
		tokens = min(maxGuess, a.MaxTokens)
	case !learned:
		tokens = defaultGuess
	}
	return tokens * max(a.Choices, 1)
}

// LearnAnswer teaches ExpectedTokens the output tokens of one choice of a whole answer.
func (l *Limiter) LearnAnswer(t *Tenant, a Answer, tokens int64) {
	if !t.mayLimitTokens() || tokens <= 0 {
		return
	}
	kind, length := a.kind(t), float64(tokens)
	l.answers.mu.Lock()
	defer l.answers.mu.Unlock()
	if mean, learned := l.answers.means[kind]; learned {
		length = mean + newAnswerWeight*(length-mean)
	} else if l.answers.means == nil || len(l.answers.means) >= maxAnswerKinds {
		l.answers.means = make(map[answerKind]float64)
	}
	l.answers.means[kind] = length
}
