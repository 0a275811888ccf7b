package trace

import (
	"slices"
	"time"

	"kvca/state/ring"
)

// text builds a prompt piece by piece. Its name is a hash of all pieces so far.
type text struct {
	name   uint64 // the hash of all that has been written, or the initial seed
	tokens int
	names  []uint64 // of the complete units
	marks  []Mark
}

// write appends the first tokens of a content. A content is a number that stands for an infinite
// text.
func (t *text) write(content uint64, tokens int) {
	for at := 0; at < tokens; {
		n := min(tokens-at, UnitTokens-t.tokens%UnitTokens)
		t.name = mix(t.name, content, uint64(at), uint64(n))
		at += n
		t.tokens += n
		if t.tokens%UnitTokens == 0 {
			t.names = append(t.names, t.name)
		}
	}
}

// message appends a piece and marks its end.
func (t *text) message(content uint64, tokens int) {
	t.write(content, tokens)
	t.marks = append(t.marks, Mark{Name: t.name, Tokens: t.tokens})
}

// fork returns a copy that can be extended independently.
func (t text) fork() text {
	t.names = slices.Clip(t.names)
	t.marks = slices.Clip(t.marks)
	return t
}

// request returns a request whose prompt is the text so far.
func (t *text) request(outputTokens int) Request {
	n, m := len(t.names), len(t.marks)
	return Request{
		After: -1, PromptTokens: t.tokens, OutputTokens: outputTokens,
		Names: t.names[:n:n], Marks: t.marks[:m:m],
	}
}

// mix hashes several numbers into one. Their order matters.
func mix(name uint64, more ...uint64) uint64 {
	for _, m := range more {
		name = ring.Mix(name ^ ring.Mix(m))
	}
	return name
}

// speaker generates the turns of one conversation or agent in a session. Each turn repeats the
// earlier ones with their responses.
type speaker struct {
	draw    draw
	session *Session
	history text
	// content is the seed of the text that only this speaker writes.
	content uint64
	// agent and parent are the IDs in its session headers, 0 for none.
	agent, parent uint64
	client        string
	// last is the index in the session of the request that the next turn waits for, or -1.
	last  int
	turns int
	// maxTokens is the longest context that its engines accept.
	maxTokens int
}

// newSpeaker begins a session at start. Its first prompt begins with opening. serial is unique in a
// trace, and above 0.
func newSpeaker(seed, serial uint64, start time.Duration, opening text) *speaker {
	return &speaker{
		draw: seeded(seed, serial), session: &Session{Start: start}, history: opening.fork(),
		content: mix(questionKind, seed, serial), last: -1, maxTokens: defaultMaxTokens,
	}
}

// named gives the speaker session headers.
func (s *speaker) named() *speaker {
	s.agent = s.content
	return s
}

// read adds a message that no other prompt has.
func (s *speaker) read(tokens int) { s.history.message(s.draw.Uint64(), tokens) }

// restart drops the history. The next turn is the first of a prompt that begins with opening.
func (s *speaker) restart(opening text) {
	s.history = opening.fork()
	s.content = s.draw.Uint64()
	s.turns = 0
}

// spawn returns a sub-agent in the same session, which begins after the latest response to s.
func (s *speaker) spawn(opening text) *speaker {
	child := &speaker{draw: s.draw, session: s.session, history: opening.fork(), content: s.draw.Uint64(), parent: s.agent, last: s.last, maxTokens: s.maxTokens}
	return child.named()
}

// turn adds a request that is sent think after the last response, with a new message of
// questionTokens unless that is 0. A turn that would exceed maxTokens is left out.
func (s *speaker) turn(think time.Duration, questionTokens, answerTokens int) {
	if s.history.tokens+questionTokens+answerTokens > s.maxTokens {
		return
	}
	if questionTokens > 0 {
		s.history.message(mix(s.content, uint64(s.turns)), questionTokens)
	}
	r := s.history.request(answerTokens)
	r.After = s.last
	r.Think = think
	r.FollowUp = s.turns > 0
	r.Agent = s.agent
	r.Parent = s.parent
	r.Client = s.client
	s.history.message(mix(answerKind, s.content, uint64(s.turns)), answerTokens)
	r.Answer = slices.Clip(s.history.names[len(r.Names):])
	s.last = len(s.session.Requests)
	s.turns++
	s.session.Requests = append(s.session.Requests, r)
}
