package estimate

import (
	"math"
	"sync/atomic"
)

const (
	// DefaultBytesPerToken holds until answers have taught better: English text in a byte-pair vocabulary of
	// 100,000 and more.
	DefaultBytesPerToken = 4.0
	// defaultOutputTokens is the length of an answer until one has ended: a chat's reply.
	defaultOutputTokens = 300
	// outputMemory is over about how many answers their length is averaged. Lengths vary widely.
	outputMemory = 128
	// turnMemory is over about how many turns the length of sessions is learned.
	turnMemory = 128
)

// Model is what is learned of one model.
type Model struct {
	Prefill Prefill
	// Loads is how often a second a backend can load the model.
	Loads Rate
	// Forgone is the time that requests have lost since the last load, because no further backend had the
	// model. It is in bytes of prefill.
	Forgone atomic.Int64

	ratio                 atomic.Uint64 // float64 bits: bytes per token
	step                  stepTime
	outputTokens          Mean
	agentTurns, chatTurns Mean // the share of turns that continue a known session
}

// Snapshot is a model's estimates at one moment.
type Snapshot struct {
	BytesPerToken float64
	// PrefillRate is in bytes a second, on a backend of ordinary speed.
	PrefillRate float64
	// ContextShare is the time that a byte of context adds to one step, in bytes of prefill.
	ContextShare float64
	// OutputTokens is the length of an answer that has no limit.
	OutputTokens float64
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
		ContextShare:  m.step.contextShare(rate),
		OutputTokens:  m.outputTokens.Or(defaultOutputTokens),
		AgentsGoOn:    m.agentTurns.Or(0),
		ChatsGoOn:     m.chatTurns.Or(0),
		Forgone:       float64(m.Forgone.Load()),
	}
}

// BytesPerToken is how many bytes stand for one of the model's tokens.
func (m *Model) BytesPerToken() float64 {
	if bits := m.ratio.Load(); bits != 0 {
		return math.Float64frombits(bits)
	}
	return DefaultBytesPerToken
}

// AddPrompt moves BytesPerToken by a sixteenth of the way towards one prompt's. The first prompt sets it.
// Prompts under 64 tokens are mostly template.
func (m *Model) AddPrompt(bytes, tokens int64) {
	if tokens < 64 || bytes <= 0 {
		return
	}
	seen := min(max(float64(bytes)/float64(tokens), 0.25), 64)
	for {
		old := m.ratio.Load()
		next := seen
		if old != 0 {
			was := math.Float64frombits(old)
			next = was + (seen-was)/16
		}
		if m.ratio.CompareAndSwap(old, math.Float64bits(next)) {
			return
		}
	}
}

// AddOutput learns from an answer of so many tokens, with the client's limit or 0. An answer that a low
// limit has cut off says nothing of the others.
func (m *Model) AddOutput(tokens, limit int64) {
	cutOff := limit > 0 && tokens >= limit
	if !cutOff || float64(limit) >= m.outputTokens.Or(defaultOutputTokens) {
		m.outputTokens.Add(float64(tokens), outputMemory)
	}
}

// KnowsOutput reports whether an answer has taught Snapshot.OutputTokens.
func (m *Model) KnowsOutput() bool { return m.outputTokens.Known() }

// AddStep learns from one whole answer.
func (m *Model) AddStep(sample StepSample) {
	rate, learned := m.PrefillRate()
	m.step.add(sample, rate, learned)
}

// KnowsSteps reports whether an answer has taught Snapshot.ContextShare.
func (m *Model) KnowsSteps() bool { return m.step.fit.Load() != nil }

// AddTurn learns how long sessions last, from a turn that continues a known session or starts one.
func (m *Model) AddTurn(agent, continues bool) {
	turns := &m.chatTurns
	if agent {
		turns = &m.agentTurns
	}
	sample := 0.0
	if continues {
		sample = 1
	}
	turns.Add(sample, turnMemory)
}
