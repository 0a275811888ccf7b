package benchmark

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"kvca/bench/load"
	"kvca/cmd/kvca/internal/recording"
)

// Load is the traffic that the user asks for.
type Load struct {
	// Workload is one of Workloads. Trace, unless it is nil, takes its place.
	Workload string
	Trace    *recording.Recording
	// Sessions is how many run at once, 0 to fit the fleet.
	Sessions int
	// PromptTokens and AnswerTokens are the mean lengths of Workload, each 0 to fit the fleet.
	PromptTokens, AnswerTokens int
}

// workload is a Load on one fleet. In a round, both sides do all of the same work.
type workload struct {
	size
	description string
	warnings    warningList

	// clients returns those of a round that are judged, each with so many turns. Equal arguments give equal clients.
	clients func(round, turns int) []client
	turns   int
	// batch runs beside them. Its throughput is measured for batchWindow from the start, while chats begin.
	batch       []client
	batchWindow time.Duration

	// fittingSessions is, for a trace at its recorded times, how many of its conversations fit the fleet. Else it is 0.
	fittingSessions int

	endsWhenClear bool // the run plays no more rounds than its verdict needs
	timed         bool // clients begin at their own times, and not all at once
	fixedSize     bool // it does not depend on the duration
	takesTurns    bool // KVCA holds the sessions that don't fit the caches
	tooSmall      bool // the duration has shrunk it until it measures nothing
}

// size has a load's sessions at once, and its mean lengths in tokens. A figure that a trace decides is 0.
type size struct{ sessions, promptTokens, answerTokens int }

// reaches reports whether each figure is at least that share of full's.
func (w *workload) reaches(full *workload, share float64) bool {
	reaches := func(part, whole int) bool { return float64(part) >= share*float64(whole) }
	return reaches(w.sessions, full.sessions) && reaches(w.promptTokens, full.promptTokens) && reaches(w.answerTokens, full.answerTokens)
}

func (s size) String() string {
	if s.promptTokens == 0 {
		return fmt.Sprintf("%d sessions", s.sessions)
	}
	return fmt.Sprintf("%d sessions with prompts of %d tokens and answers of %d", s.sessions, s.promptTokens, s.answerTokens)
}

// client plays its sessions one after another. None of them is empty.
type client struct {
	sessions []load.Session
	// delay passes before the first session, and pause before each further one.
	delay, pause time.Duration
}

// takeTurns returns next(0), next(1) and so on, cut to so many turns in all. next must return no empty session.
func takeTurns(turns int, next func(n int) load.Session) (sessions []load.Session) {
	for turns > 0 {
		s := next(len(sessions))
		sessions = append(sessions, s[:min(len(s), turns)])
		turns -= len(s)
	}
	return sessions
}

func countRequests(clients []client) (n int) {
	for _, c := range clients {
		for _, s := range c.sessions {
			n += len(s)
		}
	}
	return n
}

// shape describes a kind of traffic by its means, on engines that are large and fast enough.
type shape struct {
	noun                        string
	contextTokens, answerTokens int
	pause                       time.Duration
	turns                       int
	// These are parts of contextTokens: the system prompt, what only the first question has, and each question.
	system, opening, question float64
	// systemPrompts is how many different ones there are. With 0 they are documents, one for each client.
	systemPrompts int
	sendsID       bool
}

var shapes = map[string]shape{
	"agents": {
		noun: "agents", contextTokens: 16_000, answerTokens: 150, pause: time.Second, turns: 14,
		system: 0.2, opening: 0.5, question: 0.04, systemPrompts: 1, sendsID: true,
	},
	"chats": {
		noun: "chats", contextTokens: 3000, answerTokens: 250, pause: 8 * time.Second, turns: 6,
		system: 0.25, opening: 0.3, question: 0.08, systemPrompts: 5,
	},
	"documents": {
		noun: "readers of as many documents", contextTokens: 10_000, answerTokens: 150, pause: 4 * time.Second, turns: 1,
		system: 0.98, question: 0.02,
	},
}

// Workloads lists the values of Load.Workload.
func Workloads() []string {
	return append(slices.Sorted(maps.Keys(shapes)), tooManyAgents, chatsAndBatch)
}

// Below these lengths a run would measure nothing of use.
const MinPromptTokens, MinAnswerTokens = 64, 2

// fittedWorkload returns one of shapes, shrunk so that idle engines get through several turns in sideTime.
func (l Load) fittedWorkload(f fleet, sideTime time.Duration) (*workload, error) {
	full := shapes[l.Workload]
	longest, err := l.withLengths(full.fit(f, MaxDuration), f)
	if err != nil {
		return nil, err
	}
	s, err := l.withLengths(full.fit(f, sideTime), f)
	if err != nil {
		s = longest
	}
	w := s.workload(cmp.Or(l.Sessions, f.sessions(s.contextTokens, sideTime)), f)
	w.tooSmall = err != nil
	w.warnings.add(l.PromptTokens == 0 && 2*longest.contextTokens < full.contextTokens,
		"The load was shrunk from prompts of %d tokens, which lowers the gain from caches. The engines' context or caches allow no more than %d.",
		full.contextTokens, longest.contextTokens)
	return w, nil
}

// withLengths returns s with the lengths that the user gave. It fails if they are too long for the fleet, or too short.
func (l Load) withLengths(s shape, f fleet) (shape, error) {
	s.contextTokens = cmp.Or(l.PromptTokens, s.contextTokens)
	s.answerTokens = cmp.Or(l.AnswerTokens, s.answerTokens)
	if most := f.longestRequest() * 2 / 3; s.contextTokens+s.answerTokens > most {
		return s, fmt.Errorf("--prompt-tokens and --answer-tokens are %d together: want at most %d, since lengths vary and the engines' context has %d",
			s.contextTokens+s.answerTokens, most, f.contextTokens)
	}
	if s.contextTokens < MinPromptTokens || s.answerTokens < MinAnswerTokens {
		return s, fmt.Errorf("these engines allow prompts of only %d tokens with answers of %d: want a longer context, or larger caches", s.contextTokens, s.answerTokens)
	}
	return s, nil
}

// workload returns so many sessions at once.
func (s shape) workload(sessions int, f fleet) *workload {
	return &workload{
		size: size{sessions, s.contextTokens, s.answerTokens},
		description: fmt.Sprintf("%d %s at once, with prompts of about %d tokens, answers of %d and pauses of %v",
			sessions, s.noun, s.contextTokens, s.answerTokens, s.pause.Round(time.Millisecond)),
		clients: func(round, turns int) []client { return s.clients(round, sessions, turns, f) },
		turns:   minTurns,
	}
}

// clients draws those of a round. They begin within one turn's time, which keeps them out of step.
func (s shape) clients(round, count, turns int, f fleet) []client {
	s.systemPrompts = cmp.Or(s.systemPrompts, count)
	gap := (s.pause + seconds(float64(s.answerTokens)/f.decodeSpeed)) / time.Duration(count)
	clients := make([]client, count)
	for i := range clients {
		r := rand.New(rand.NewPCG(uint64(round), uint64(i)))
		sessions := takeTurns(turns, func(int) load.Session { return s.draw(r, f) })
		clients[i] = client{sessions: sessions, delay: time.Duration(i) * gap, pause: s.pause}
	}
	return clients
}

// fit shortens what the fleet could not hold, or get through in time.
func (s shape) fit(f fleet, sideTime time.Duration) shape {
	turn := sideTime / turnsPerRound
	sharing := min(cmp.Or(f.slots, minEngineSessions), minEngineSessions)
	s.contextTokens = min(s.contextTokens, f.longestRequest()/2, f.budgetTokens(sideTime)/sharing)
	s.answerTokens = min(s.answerTokens, f.tokensWritten(turn*6/10), s.contextTokens/10)
	s.pause = min(s.pause, turn/4)
	return s
}

// templateTokens is about what a chat template adds to a turn.
const templateTokens = 12

// draw returns a session whose lengths are from half to one and a half times the means. It ends before it would
// outgrow the context.
func (s shape) draw(r *rand.Rand, f fleet) (session load.Session) {
	vary := func(mean float64) int { return max(int(mean*(0.5+r.Float64())+0.5), 1) }
	context := float64(s.contextTokens)
	total := int(s.system * context)
	turn := load.Turn{System: []load.Piece{{Seed: uint64(r.IntN(s.systemPrompts)), Bytes: f.bytes(total)}}}
	if s.sendsID {
		turn.Agent = r.Uint64()
	}
	question := vary((s.opening + s.question) * context)
	for range vary(float64(s.turns)) {
		turn.User = []load.Piece{{Seed: r.Uint64(), Bytes: f.bytes(question)}}
		turn.AnswerTokens = vary(float64(s.answerTokens))
		total += question + turn.AnswerTokens + templateTokens
		if total > f.longestRequest() && len(session) > 0 {
			break
		}
		session.AddTurn(turn)
		turn.System = nil
		turn.Pause = time.Duration(float64(s.pause) * (0.5 + r.Float64()))
		question = vary(s.question * context)
	}
	return session
}
