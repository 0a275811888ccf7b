package trace

import (
	"slices"
	"time"
)

// LongSessionOptions describes agents that all start early and keep working: each has a long
// context of its own, and sends its next turn soon after an answer. No session starts later, so
// an engine that joins the fleet gets work only if running sessions move.
type LongSessionOptions struct {
	Name string
	Seed uint64

	// Sessions start at random within Over.
	Sessions int
	Over     time.Duration

	// ContextTokens is the mean length of a first prompt. Lengths are uniform, within a ninth of it.
	ContextTokens int
	// Turns is the mean number of a session's requests, uniform from half of it to 1.5 times it.
	Turns int
	// Think is the mean time from an answer to the next turn, exponential.
	Think time.Duration

	// QuestionTokens and AnswerTokens are what a turn adds, as means of log-normal sizes.
	QuestionTokens int
	AnswerTokens   int
}

// BusySessions begin with 16,000 to 20,000 tokens. They fit into the caches of four engines of the
// 8B profile, where decoding is the load. Twice as many need the caches of eight.
var BusySessions = LongSessionOptions{
	Name: "long-sessions", Sessions: 56, Over: 10 * time.Second, ContextTokens: 18_000,
	Turns: 24, Think: 500 * time.Millisecond, QuestionTokens: 50, AnswerTokens: 300,
}

// LongSessions has a session for each agent. Sessions share no prefix.
func LongSessions(o LongSessionOptions) *Trace {
	t := &Trace{Name: o.Name}
	for i, at := range seeded(o.Seed, 0).filling(max(o.Sessions, 0), o.Over) {
		t.Sessions = append(t.Sessions, Session{Start: at, Requests: o.turns(uint64(i) + 1)})
	}
	return t
}

func (o LongSessionOptions) turns(serial uint64) []Request {
	d := seeded(o.Seed, serial)
	requests := make([]Request, d.around(o.Turns, o.Turns/2))
	var p text
	p.message(mix(systemKind, o.Seed, serial), d.around(o.ContextTokens, o.ContextTokens/9))
	for i := range requests {
		r, turn := &requests[i], uint64(i)
		p.message(mix(questionKind, o.Seed, serial, turn), d.size(max(o.QuestionTokens, 1)))
		*r = p.request(d.size(max(o.AnswerTokens, 1)))
		if i > 0 {
			r.After = i - 1
			r.Think = d.exponential(o.Think)
			r.FollowUp = true
		}
		if i < len(requests)-1 {
			p.message(mix(answerKind, o.Seed, serial, turn), r.OutputTokens)
			r.Answer = slices.Clip(p.names[len(r.Names):])
		}
	}
	return requests
}
