package trace

import (
	"cmp"
	"slices"
	"time"
)

// The kinds of client of Mixed, as Request.Client has them.
const (
	// ChatClient is a person who asks about a document, sends no session header, and reads for 45 s
	// between turns.
	ChatClient = "chat"
	// CoderClient is a person's coding agent. It calls a few tools, and then waits 90 s for the
	// next task.
	CoderClient = "coder"
	// BatchClient is an agent with a long context that calls tools without a break.
	BatchClient = "batch"
	// AgentClient is a coding agent whose pauses and tool results have heavy tails. It starts teams
	// of SubAgentClient.
	AgentClient    = "agent"
	SubAgentClient = "sub-agent"
	// QuestionClient asks one question about each of many long documents.
	QuestionClient = "question"
)

// MixedOptions describes several kinds of client on one fleet. A kind whose number is 0 is left
// out.
type MixedOptions struct {
	Name string
	Seed uint64

	// ChatsPerMinute, CodersPerMinute and AgentsPerMinute begin as Poisson processes, for Duration.
	ChatsPerMinute, CodersPerMinute, AgentsPerMinute float64
	Duration                                         time.Duration

	// BatchAgents begin together at BatchStart. Each has BatchTurns on average, and responses of
	// BatchAnswerTokens at the median.
	BatchAgents, BatchTurns, BatchAnswerTokens int
	BatchStart                                 time.Duration
	// UnequalBatch gives them contexts of 10,000 to 200,000 tokens with a heavy tail, in place of
	// about 36,000.
	UnequalBatch bool

	// QuestionWorkers begin at BatchStart too. Each sends Questions, one after the other.
	QuestionWorkers, Questions int
}

// Mixed generates the workload, with a session for each person, agent and worker. Sub-agents are in
// their parent's session.
func Mixed(o MixedOptions) *Trace {
	t := &Trace{Name: o.Name}
	arrivals := func(stream uint64, perMinute float64) []time.Duration {
		return seeded(o.Seed, ^stream).arrivals(perMinute/60, o.Duration)
	}
	for kind, c := range []struct {
		client       string
		starts       []time.Duration
		systemTokens int
		play         func(*speaker)
	}{
		{ChatClient, arrivals(0, o.ChatsPerMinute), 800, playChat},
		{CoderClient, arrivals(1, o.CodersPerMinute), 12_000, playCoder},
		{AgentClient, arrivals(2, o.AgentsPerMinute), 12_000, playAgent},
		{BatchClient, o.batchStarts(o.BatchAgents), 4000, o.playBatch},
		{QuestionClient, o.batchStarts(o.QuestionWorkers), 200, o.playQuestions},
	} {
		var system text
		system.message(mix(systemKind, uint64(kind)), c.systemTokens)
		for _, start := range c.starts {
			s := newSpeaker(o.Seed, uint64(len(t.Sessions))+1, start, system)
			s.client = c.client
			c.play(s)
			t.Sessions = append(t.Sessions, *s.session)
		}
	}
	slices.SortStableFunc(t.Sessions, func(a, b Session) int { return cmp.Compare(a.Start, b.Start) })
	return t
}

// batchStarts are the times at which a job starts n clients.
func (o MixedOptions) batchStarts(n int) (starts []time.Duration) {
	for i := range n {
		starts = append(starts, o.BatchStart+time.Duration(i)*50*time.Millisecond)
	}
	return starts
}

func playChat(s *speaker) {
	d := s.draw
	s.read(d.tokens(6000, 0.8, 40_000))
	var reading time.Duration
	for range d.around(5, 3) {
		s.turn(reading, 128, d.tokens(400, 0.6, 3000))
		reading = seconds(min(d.logNormal(45, 0.7), 400))
	}
}

// playCoder is an interactive coding agent. A person reads its result after each few tool calls.
func playCoder(s *speaker) {
	d := s.named().draw
	s.read(8000)
	var reading time.Duration
	for range 2 + d.IntN(4) {
		s.turn(reading, 128, 250)
		for range d.around(4, 3) {
			s.turn(seconds(d.pareto(0.5, 1.3, 60)), d.tokens(900, 0.9, 12_000), d.tokens(220, 0.7, 3000))
		}
		reading = seconds(min(d.logNormal(90, 0.6), 600))
	}
}

func (o MixedOptions) playBatch(s *speaker) {
	d := s.named().draw
	if o.UnequalBatch {
		s.maxTokens = 2 * defaultMaxTokens
		s.read(int(d.pareto(10_000, 0.8, 200_000)))
	} else {
		s.read(d.tokens(36_000, 0.3, 70_000))
	}
	for range d.around(o.BatchTurns, o.BatchTurns*2/5) {
		s.turn(seconds(min(d.logNormal(1.5, 0.8), 60)), d.tokens(600, 0.7, 5000), d.tokens(float64(o.BatchAnswerTokens), 0.6, 10*o.BatchAnswerTokens))
	}
}

func (o MixedOptions) playQuestions(s *speaker) {
	system := s.history
	for range o.Questions {
		s.restart(system)
		s.turn(0, s.draw.tokens(40_000, 0.4, 100_000), s.draw.tokens(600, 0.5, 3000))
	}
}

// playAgent is an autonomous agent. It compacts its history when that has grown to 100,000 tokens.
func playAgent(s *speaker) {
	d, system := s.named().draw, s.history
	s.read(d.tokens(6000, 1, 50_000))
	for range d.tokens(24, 0.6, 90) {
		callTool(s)
		if d.IntN(20) == 0 {
			playTeam(s)
		}
		if s.history.tokens > 100_000 {
			s.turn(100*time.Millisecond, 300, 2500)
			s.restart(system)
			s.read(4000)
		}
	}
}

// playTeam starts sub-agents. A request can wait for only one response, so the parent continues
// after the sub-agent with the most turns.
func playTeam(parent *speaker) {
	var system text
	// All sub-agents have the same system prompt. hotKind is only a seed for its content.
	system.message(hotKind, 6000)
	var longest *speaker
	for range parent.draw.around(4, 2) {
		s := parent.spawn(system)
		s.client = SubAgentClient
		s.read(1000)
		for range s.draw.tokens(7, 0.5, 20) {
			callTool(s)
		}
		if longest == nil || s.turns > longest.turns {
			longest = s
		}
	}
	parent.last = longest.last
}

func callTool(s *speaker) {
	d := s.draw
	s.turn(seconds(d.pareto(0.5, 1.1, 300)), int(d.pareto(400, 1.2, 25_000)), d.tokens(220, 0.8, 4000))
}

// Batch is a job whose workers each send one question after another.
type Batch struct {
	// Client is the Request.Client of its requests.
	Client string
	// Workers is how many requests it keeps in flight, and Questions how many each worker sends.
	Workers, Questions int
	// PromptTokens and AnswerTokens are means. The lengths are uniform, from half to one and a half
	// times as many.
	PromptTokens, AnswerTokens int
	// Each prompt begins with one of Documents shared documents of DocumentTokens each, unless
	// Documents is 0.
	Documents, DocumentTokens int
}

// SharedFleet generates batches that begin within 8 s. From then on, a question of ChatClient
// arrives about once a second, for chatTime.
func SharedFleet(seed uint64, chatTime time.Duration, batches ...Batch) *Trace {
	const rampUp = 8 * time.Second
	t := &Trace{Name: "shared-fleet"}
	add := func(client string, start time.Duration, play func(*speaker)) {
		s := newSpeaker(seed, uint64(len(t.Sessions))+1, start, text{})
		s.client = client
		play(s)
		t.Sessions = append(t.Sessions, *s.session)
	}
	for _, start := range seeded(seed, 0).arrivals(1, chatTime) {
		add(ChatClient, rampUp+start, Batch{Questions: 1, PromptTokens: 400, AnswerTokens: 120, Documents: 1, DocumentTokens: 1000}.play)
	}
	for _, b := range batches {
		for i := range b.Workers {
			add(b.Client, rampUp*time.Duration(i)/time.Duration(b.Workers), b.play)
		}
	}
	slices.SortStableFunc(t.Sessions, func(a, b Session) int { return cmp.Compare(a.Start, b.Start) })
	return t
}

func (b Batch) play(s *speaker) {
	for range b.Questions {
		var document text
		if b.Documents > 0 {
			document.message(mix(systemKind, uint64(b.DocumentTokens), uint64(s.draw.IntN(b.Documents))), b.DocumentTokens)
		}
		s.restart(document)
		s.turn(0, s.draw.around(b.PromptTokens, b.PromptTokens/2), s.draw.around(b.AnswerTokens, b.AnswerTokens/2))
	}
}
