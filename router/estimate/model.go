package estimate

import (
	"math"
	"sync/atomic"
	"time"

	"kvca/state/average"
)

// Model is what is learned of one model.
type Model struct {
	// Answers are the lengths of its answers.
	Answers Answers
	// LoadSeconds is the time that a backend takes to load the model.
	LoadSeconds average.Mean
	// Forgone is the time that requests have lost since the last load, because no further backend had the
	// model. It is in bytes of prefill.
	Forgone atomic.Int64

	bytesPerToken, prefillRate average.Mean
	step                       stepTime
	agentsGoOn, chatsGoOn      average.Mean
	logInterval                average.Mean // of the seconds between a session's turns
}

// These hold until answers have taught better.
const (
	// DefaultBytesPerToken is that of English text in a byte-pair vocabulary of 100,000 and more.
	DefaultBytesPerToken = 4.0
	// DefaultPrefillRate, in bytes a second, is 10,000 tokens: a large model on four GPUs.
	DefaultPrefillRate = 40_000
)

const (
	// A text below MinPromptBytes measures nothing. Its tokens are mostly the template's, and its time is overhead.
	MinPromptBytes = 512
	// WholePromptBytes is the length from which a text is a whole sample.
	WholePromptBytes = 8 << 10
)

// The kinds of estimates.
var (
	bytesPerToken = average.Kind{Memory: 16, Min: 0.25, Max: 64}
	prefillRate   = average.Kind{Memory: 16, Min: 1, Max: 1 << 26}
	sessionGoesOn = average.Kind{Memory: 128, Max: 1}
	logInterval   = average.Kind{Memory: 128, Min: -3, Max: 7} // from 50 ms to 18 minutes

	// Duration is for times in seconds, and Share for chances.
	Duration = average.Kind{Memory: 16, Min: 1e-6, Max: 3600}
	Share    = average.Kind{Memory: 16, Max: 1}
	// Ratio is for any amount per something else, such as tokens per byte.
	Ratio = average.Kind{Memory: 64, Max: math.MaxFloat32}
	// Tokens is for the lengths of prompts.
	Tokens = average.Kind{Memory: 128, Max: 1 << 24}
)

// Snapshot is a model's estimates at one moment.
type Snapshot struct {
	BytesPerToken float64
	// PrefillRate is in bytes a second, on a backend of ordinary speed.
	PrefillRate float64
	// StepSeconds is the mean time for an output token there, 0 if it is unknown.
	StepSeconds float64
	// ContextShare is the time that a byte of context adds to one step, in bytes of prefill.
	ContextShare float64
	// AgentsGoOn and ChatsGoOn are the chances that a turn has another one after it.
	AgentsGoOn, ChatsGoOn float64
	// Forgone is as in Model.
	Forgone float64
}

// Snapshot reads the estimates.
func (m *Model) Snapshot() Snapshot {
	rate, _ := m.PrefillRate()
	return Snapshot{
		BytesPerToken: m.BytesPerToken(),
		PrefillRate:   rate,
		StepSeconds:   m.StepSeconds(),
		ContextShare:  m.step.contextShare(rate),
		AgentsGoOn:    m.agentsGoOn.Or(0),
		ChatsGoOn:     m.chatsGoOn.Or(0),
		Forgone:       float64(m.Forgone.Load()),
	}
}

// promptWeight is how much a text of so many bytes counts as a sample, 0 to 1. Template and overhead make the error
// of a short one larger in proportion.
func promptWeight(bytes float64) float64 {
	if bytes < MinPromptBytes {
		return 0
	}
	share := min(bytes/WholePromptBytes, 1)
	return share * share
}

// BytesPerToken is how many bytes stand for one of the model's tokens.
func (m *Model) BytesPerToken() float64 { return m.bytesPerToken.Or(DefaultBytesPerToken) }

// KnowsBytesPerToken reports whether an answer has taught BytesPerToken.
func (m *Model) KnowsBytesPerToken() bool { return m.bytesPerToken.Known() }

// AddPrompt learns from a prompt of so many bytes and tokens.
func (m *Model) AddPrompt(bytes, tokens int64) {
	m.bytesPerToken.AddRatio(bytesPerToken, float64(bytes), float64(tokens), promptWeight(float64(bytes)))
}

// PrefillRate is the bytes a second that a backend of ordinary speed computes. Without a measured prefill it
// follows from the time of whole answers. learned is false for the default.
func (m *Model) PrefillRate() (rate float64, learned bool) {
	if m.prefillRate.Known() {
		return m.prefillRate.Or(0), true
	}
	if fit := m.step.fit.Load(); fit != nil && fit.prefillRate > 0 {
		return fit.prefillRate, true
	}
	return DefaultPrefillRate, false
}

// PrefillSample is the time in which a backend has computed a prompt and those ahead of it.
type PrefillSample struct {
	// Bytes is all that it computed, and OwnBytes the request's part.
	Bytes, OwnBytes float64
	// Seconds is the time divided by the backend's slowness.
	Seconds float64
}

// Weight is how much the sample counts, 0 to 1. The prompts ahead may have been nearly done, so a sample that consists mostly of them says little.
func (s PrefillSample) Weight() float64 {
	return promptWeight(s.OwnBytes) * square(s.OwnBytes/max(s.Bytes, 1))
}

// AddPrefill learns from one prefill.
func (m *Model) AddPrefill(s PrefillSample) {
	m.prefillRate.AddRatio(prefillRate, s.Bytes, s.Seconds, s.Weight())
}

// StepSeconds is as in Snapshot.
func (m *Model) StepSeconds() float64 {
	if fit := m.step.fit.Load(); fit != nil {
		return fit.mean[ofSeconds]
	}
	return 0
}

// AddStep learns from one whole answer. It returns the seconds a token that an ordinary backend would have taken, and
// how much the comparison with that counts, 0 to 1. Both are 0 for the first one.
func (m *Model) AddStep(sample StepSample) (ordinary, weight float64) {
	rate, learned := m.PrefillRate()
	if fit := m.step.fit.Load(); fit != nil {
		ordinary = fit.predict(sample)
		weight = sample.trust(rate) * sample.weight(rate)
	}
	m.step.add(sample, rate, learned)
	return ordinary, weight
}

// KnowsSteps reports whether an answer has taught Snapshot.ContextShare.
func (m *Model) KnowsSteps() bool { return m.step.fit.Load() != nil }

// AddFirstTurn counts a turn that starts a session.
func (m *Model) AddFirstTurn(agent bool) { m.goOn(agent).Add(sessionGoesOn, 0) }

// AddLaterTurn counts a turn that comes so long after the begin of its session's last answer.
func (m *Model) AddLaterTurn(agent bool, interval time.Duration) {
	m.goOn(agent).Add(sessionGoesOn, 1)
	m.logInterval.Add(logInterval, math.Log(max(interval, time.Millisecond).Seconds()))
}

func (m *Model) goOn(agent bool) *average.Mean {
	if agent {
		return &m.agentsGoOn
	}
	return &m.chatsGoOn
}

// TurnInterval is the usual time between two turns of a session: a geometric mean, since some pauses last a
// night. It is the longest possible until a session has gone on.
func (m *Model) TurnInterval() time.Duration {
	return time.Duration(math.Exp(m.logInterval.Or(logInterval.Max)) * float64(time.Second))
}
