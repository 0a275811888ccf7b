package estimate

import (
	"math"
	"sync/atomic"
	"time"

	"kvca/state/average"
)

// Model holds the estimates for one model.
type Model struct {
	// Answers estimates the lengths of the model's responses.
	Answers Answers
	// PromptTimes estimates the duration of the model's requests that generate no tokens.
	PromptTimes PromptTimes
	// LoadSeconds is the time that a backend needs to load the model.
	LoadSeconds average.Mean
	// Forgone is the time that requests have lost because the model was not loaded on one more backend, in bytes of
	// prefill. It is reset whenever a backend loads the model.
	Forgone atomic.Int64

	bytesPerToken, prefillRate average.Mean
	step                       stepTime
	agentsGoOn, chatsGoOn      average.Mean
	logInterval                average.Mean  // the logarithm of the seconds between a session's turns
	groupSize                  atomic.Uint64 // the bits of GroupSize
}

// These defaults apply until there are measurements.
const (
	// DefaultBytesPerToken is typical for English text and a byte-pair vocabulary of 100,000 tokens or more.
	DefaultBytesPerToken = 4.0
	// DefaultPrefillRate is in bytes per second. It equals 10,000 tokens per second, which is typical for a large model
	// on four GPUs.
	DefaultPrefillRate = 40_000
)

const (
	// MinPromptBytes is the minimum length of a text that is used as a sample. In a shorter text, most tokens come from
	// the chat template, and most of the time is fixed overhead.
	MinPromptBytes = 512
	// WholePromptBytes is the length from which a text has the full weight as a sample.
	WholePromptBytes = 8 << 10
)

// The window sizes and sample ranges of the moving averages.
var (
	bytesPerToken = average.Kind{Memory: 16, Min: 0.25, Max: 64}
	prefillRate   = average.Kind{Memory: 16, Min: 1, Max: 1 << 26}
	sessionGoesOn = average.Kind{Memory: 128, Max: 1}
	logInterval   = average.Kind{Memory: 128, Min: -3, Max: 7} // from 50 ms to 18 minutes

	// Duration is for times in seconds, and Share is for probabilities.
	Duration = average.Kind{Memory: 16, Min: 1e-6, Max: 3600}
	Share    = average.Kind{Memory: 16, Max: 1}
	// Ratio is for any ratio of two amounts, such as tokens per byte.
	Ratio = average.Kind{Memory: 64, Max: math.MaxFloat32}
	// Tokens is for prompt lengths in tokens.
	Tokens = average.Kind{Memory: 128, Max: 1 << 24}
)

// Snapshot is a copy of a model's estimates at one moment.
type Snapshot struct {
	BytesPerToken float64
	// PrefillRate is in bytes per second, on an ordinary backend.
	PrefillRate float64
	// StepSeconds is the mean time per output token on an ordinary backend, or 0 if it is unknown.
	StepSeconds float64
	// ContextShare is the time that one byte of context adds to one step, in bytes of prefill.
	ContextShare float64
	// AgentsGoOn and ChatsGoOn are the probabilities that a turn of an agent or of a chat is followed by another turn.
	AgentsGoOn, ChatsGoOn float64
	// Forgone is the value of Model.Forgone.
	Forgone float64
}

// Snapshot returns the current estimates.
func (m *Model) Snapshot() Snapshot {
	rate, learned := m.PrefillRate()
	return Snapshot{
		BytesPerToken: m.BytesPerToken(),
		PrefillRate:   rate,
		StepSeconds:   m.StepSeconds(),
		ContextShare:  m.step.contextShare(rate, learned),
		AgentsGoOn:    m.agentsGoOn.Or(0),
		ChatsGoOn:     m.chatsGoOn.Or(0),
		Forgone:       float64(m.Forgone.Load()),
	}
}

// promptWeight returns the weight of a text of this length as a sample, from 0 to 1. The chat template and fixed
// overhead cause a relative error that is inversely proportional to the length, so the weight grows with the square of
// the length (https://en.wikipedia.org/wiki/Inverse-variance_weighting).
func promptWeight(bytes float64) float64 {
	if bytes < MinPromptBytes {
		return 0
	}
	share := min(bytes/WholePromptBytes, 1)
	return share * share
}

// BytesPerToken returns the mean number of bytes per token of the model.
func (m *Model) BytesPerToken() float64 { return m.bytesPerToken.Or(DefaultBytesPerToken) }

// KnowsBytesPerToken reports whether BytesPerToken is measured, and no longer the default.
func (m *Model) KnowsBytesPerToken() bool { return m.bytesPerToken.Known() }

// AddPrompt updates BytesPerToken with a prompt whose length is known in both bytes and tokens.
func (m *Model) AddPrompt(bytes, tokens int64) {
	m.bytesPerToken.AddRatio(bytesPerToken, float64(bytes), float64(tokens), promptWeight(float64(bytes)))
}

// PrefillRate returns the bytes per second that an ordinary backend prefills. If no prefill has been timed directly, as
// with non-streaming traffic, the rate comes from the regression on complete responses (see stepTime). learned is false
// if the result is the default.
func (m *Model) PrefillRate() (rate float64, learned bool) {
	if m.prefillRate.Known() {
		return m.prefillRate.Or(0), true
	}
	if fit := m.step.fit.Load(); fit != nil && fit.prefillRate > 0 {
		return fit.prefillRate, true
	}
	return DefaultPrefillRate, false
}

// PrefillSample is the measured time in which a backend prefilled a request's prompt and the prompts queued ahead of
// it.
type PrefillSample struct {
	// Bytes is the total that the backend prefilled, and OwnBytes is the request's part of it.
	Bytes, OwnBytes float64
	// Seconds is the measured time divided by the backend's slowness.
	Seconds float64
}

// Weight returns the weight of the sample, from 0 to 1. A sample that consists mostly of other requests' prompts gets a
// low weight, because their prefill may have been almost finished when the request arrived.
func (s PrefillSample) Weight() float64 {
	return promptWeight(s.OwnBytes) * square(s.OwnBytes/max(s.Bytes, 1))
}

// AddPrefill updates PrefillRate with one sample.
func (m *Model) AddPrefill(s PrefillSample) {
	m.prefillRate.AddRatio(prefillRate, s.Bytes, s.Seconds, s.Weight())
}

// StepSeconds returns the current value of Snapshot.StepSeconds.
func (m *Model) StepSeconds() float64 {
	if fit := m.step.fit.Load(); fit != nil {
		return fit.mean[ofSeconds]
	}
	return 0
}

// AddStep updates the step time with one complete response. It returns the predicted seconds per token of that response
// on an ordinary backend, and a weight from 0 to 1 for comparing the measured time with that prediction. Both are 0 for
// the first response.
func (m *Model) AddStep(sample StepSample) (ordinary, weight float64) {
	rate, learned := m.PrefillRate()
	if fit := m.step.fit.Load(); fit != nil {
		ordinary = fit.predict(sample)
		weight = sample.trust(rate) * sample.weight(rate)
	}
	m.step.add(sample, rate, learned)
	return ordinary, weight
}

// KnowsSteps reports whether Snapshot.ContextShare is based on measurements, and no longer the default.
func (m *Model) KnowsSteps() bool {
	_, learned := m.PrefillRate()
	return learned && m.step.fit.Load() != nil
}

// AddSample counts a request that is the nth with the same first prompt. Of two concurrent calls, one may be lost.
func (m *Model) AddSample(n int) {
	const decay = 1 - 1.0/128 // per sample, so that smaller groups replace a large one
	m.groupSize.Store(math.Float64bits(max(decay*m.GroupSize(), float64(n))))
}

// GroupSize returns how many samples of one prompt have recently arrived together, or 0 if none have.
func (m *Model) GroupSize() float64 { return math.Float64frombits(m.groupSize.Load()) }

// AddFirstTurn records a turn that starts a session.
func (m *Model) AddFirstTurn(agent bool) { m.goOn(agent).Add(sessionGoesOn, 0) }

// AddLaterTurn records a turn that continues a session. interval is the time since the session's previous response
// began.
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

// TurnInterval returns the typical time between two turns of a session. It is a geometric mean, because a few overnight
// pauses would dominate an arithmetic mean. Until some session has had a second turn, it returns the maximum of about
// 18 minutes.
func (m *Model) TurnInterval() time.Duration {
	return time.Duration(math.Exp(m.logInterval.Or(logInterval.Max)) * float64(time.Second))
}
