package benchmark

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"kvca/bench/sim/load"
	"kvca/bench/sim/recording"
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

// workload is a Load sized for one fleet. In a round, both sides do exactly the same work.
type workload struct {
	size
	description string
	warnings    warningList

	// clients returns a round's judged clients, each with the given number of turns. Equal
	// arguments give equal clients.
	clients func(round, turns int) []client
	turns   int
	// batch runs concurrently with the judged clients. Its throughput is measured for batchWindow
	// from the start, while chats begin.
	batch       []client
	batchWindow time.Duration

	// fittingSessions is, for a trace at its recorded times, how many of its conversations fit the
	// fleet. Else it is 0.
	fittingSessions int

	endsWhenClear bool // the run plays no more rounds than its verdict needs
	timed         bool // clients begin at their own times, and not all at once
	fixedSize     bool // it does not depend on the duration
	takesTurns    bool // KVCA's session admission queues the sessions that don't fit the caches
	tooSmall      bool // it had to shrink so much to fit the duration that it measures nothing
}

// size has a load's concurrent sessions, and its mean lengths in tokens. A figure that a trace
// decides is 0.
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
	return fmt.Sprintf("%d sessions with prompts of %d tokens and responses of %d", s.sessions, s.promptTokens, s.answerTokens)
}

// client plays its sessions one after another. None of them is empty.
type client struct {
	sessions []load.Session
	// delay passes before the first session, and pause before each further one.
	delay, pause time.Duration
}

// takeTurns returns next(0), next(1) and so on, truncated to the given total number of turns. next
// must not return an empty session.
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

// shape describes a kind of traffic by its mean values, on engines that are large and fast enough.
type shape struct {
	noun                        string
	contextTokens, answerTokens int
	pause                       time.Duration
	turns                       int
	// These are fractions of contextTokens: the system prompt, the extra text of the first
	// question, and each question.
	system, opening, question float64
	// systemPrompts is the number of distinct system prompts. 0 means one document for each client.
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

// Below these lengths a run would measure nothing useful.
const MinPromptTokens, MinAnswerTokens = 64, 2

// fittedWorkload returns one of shapes, shrunk so that idle engines get through several turns in
// sideTime.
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
		"The load was reduced from prompts of %d tokens, which lowers the gain from caches. The engines' context or caches allow no more than %d.",
		full.contextTokens, longest.contextTokens)
	return w, nil
}

// withLengths returns s with the lengths that the user gave. It fails if they are too long for the
// fleet, or too short.
func (l Load) withLengths(s shape, f fleet) (shape, error) {
	s.contextTokens = cmp.Or(l.PromptTokens, s.contextTokens)
	s.answerTokens = cmp.Or(l.AnswerTokens, s.answerTokens)
	if most := f.longestRequest() * 2 / 3; s.contextTokens+s.answerTokens > most {
		return s, fmt.Errorf("--prompt-tokens and --answer-tokens are %d together: want at most %d, since lengths vary and the engines' context has %d",
			s.contextTokens+s.answerTokens, most, f.contextTokens)
	}
	if s.contextTokens < MinPromptTokens || s.answerTokens < MinAnswerTokens {
		return s, fmt.Errorf("these engines allow prompts of only %d tokens with responses of %d: want a longer context, or larger caches", s.contextTokens, s.answerTokens)
	}
	return s, nil
}

// workload returns a load with the given number of concurrent sessions.
func (s shape) workload(sessions int, f fleet) *workload {
	return &workload{
		size: size{sessions, s.contextTokens, s.answerTokens},
		description: fmt.Sprintf("%d %s at once, with prompts of about %d tokens, responses of %d and pauses of %v",
			sessions, s.noun, s.contextTokens, s.answerTokens, s.pause.Round(time.Millisecond)),
		clients: func(round, turns int) []client { return s.clients(round, sessions, turns, f) },
		turns:   minTurns,
	}
}

// clients draws the clients of a round. They begin within one turn's time, which keeps them from
// being synchronized.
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

// fit shortens the lengths and the pause until the fleet can hold the sessions and get through them
// in time.
func (s shape) fit(f fleet, sideTime time.Duration) shape {
	turn := sideTime / turnsPerRound
	sharing := min(cmp.Or(f.slots, minEngineSessions), minEngineSessions)
	s.contextTokens = min(s.contextTokens, f.longestRequest()/2, f.budgetTokens(s.contextTokens, sideTime)/sharing)
	s.answerTokens = min(s.answerTokens, f.tokensWritten(turn*6/10), s.contextTokens/10)
	s.pause = min(s.pause, turn/4)
	return s
}

// templateTokens is about what a chat template adds to a turn.
const templateTokens = 12

// draw returns a session whose lengths are from half to one and a half times the means. It ends
// before it would outgrow the context.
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

// These workloads ask for more than the fleet has. They keep their size whatever the duration is.
const (
	tooManyAgents = "too-many-agents"
	chatsAndBatch = "chats-and-batch"
)

// Setting is an option of `kvca serve`, by its flag's name without dashes.
type Setting struct{ Name, Value string }

// SettingsFor returns what the manual recommends for a workload's traffic, or nil if that is the
// defaults.
func SettingsFor(workload string) []Setting {
	if workload == chatsAndBatch {
		return []Setting{{"max-active", "auto"}, {"queue-wait", "10m"}}
	}
	return nil
}

// cacheOverload is the ratio of the agents' prompts to the caches. It suffices to evict nearly
// every context before its next turn, and more would only lengthen the run.
const cacheOverload = 1.8

// tooManyAgents returns agents that outgrow the caches. It fails if the cache size is unknown, or
// the number of agents is out of range.
func (l Load) tooManyAgents(f fleet) (*workload, error) {
	if f.cacheTokens == 0 {
		return nil, errors.New(tooManyAgents + " needs the size of the caches, which the engines don't report: want cache_tokens for each backend in --config")
	}
	s := shapes["agents"]
	s.opening = 0.7 // with few turns, the context must be long from the start
	s, err := l.withLengths(s.fit(f, MaxDuration), f)
	if err != nil {
		return nil, err
	}
	overloading := int(cacheOverload*float64(f.engines*f.heldTokens(s.contextTokens))) / s.contextTokens
	agents := cmp.Or(l.Sessions, overloading)
	if agents < 1 || agents > MaxSessions {
		return nil, fmt.Errorf("it takes %d agents to outgrow the caches: want 1 to %d, so change --prompt-tokens or use fewer engines", agents, MaxSessions)
	}
	w := s.workload(agents, f)
	w.fixedSize = true
	w.takesTurns = true
	fill := f.cacheFill(demand{contexts: float64(agents * s.contextTokens), clients: agents})
	w.warnings.add(fill < 1 && agents < overloading, "The agents fill only %.0f %% of the caches, so the run tests no overload. Leave --sessions out to get %d agents.", 100*fill, overloading)
	return w, nil
}

const (
	// The batch classifies texts that share nothing. Each rank has batchRequests of them in flight.
	batchPromptTokens, batchAnswerTokens, batchRequests = 4000, 16, 32
	// batchStartGap keeps the batch's first connections from overflowing a server's backlog.
	batchStartGap = time.Millisecond
	// batchMembers is the JSON field that gives the batch the lowest priority. Both sides get it.
	batchMembers = `"service_tier":"flex",`
	// This header marks the batch for a balancer that reads no bodies. It means nothing to KVCA.
	batchHeader, batchHeaderValue = "X-Workload", "batch"
	// On its own, the batch takes minBatchTime. On slow engines, it takes as long as minBatchSteps
	// of its prompts or of a chat's responses.
	minBatchTime, minBatchSteps = time.Minute, 8
	// With fewer than enoughChats, a round's result is mostly chance. On a small fleet, the batch
	// is made up to twice as long to reach that number.
	enoughChats = 20
	// Chats begin between these fractions of the batch's time, so that they overlap with the batch
	// on both sides.
	firstChatShare, lastChatShare = 0.1, 0.8
	// Without the batch, each rank would run rankChats at once. They take at most chatPrefillShare
	// of its prefill.
	rankChats, chatPrefillShare = 4, 0.15
	chatTurns                   = 2
)

// chatsAndBatch returns a batch that fills the engines, and chats that begin at fixed times while
// it runs.
func (l Load) chatsAndBatch(f fleet) (*workload, error) {
	s := shapes["chats"]
	s.opening = 0.6 // as in tooManyAgents
	s.contextTokens = 1500
	s.pause = 2 * time.Second
	s, err := l.withLengths(s.fit(f, MaxDuration), f)
	if err != nil {
		return nil, err
	}
	textTokens := min(batchPromptTokens, f.longestRequest()/2)
	answerSeconds, textSeconds := float64(s.answerTokens)/f.decodeSpeed, float64(textTokens)/f.prefillSpeed
	batchSeconds := max(minBatchTime.Seconds(), minBatchSteps*max(answerSeconds, textSeconds))
	chatRate := l.chatsPerSecond(s, f)
	batchSeconds = min(max(batchSeconds, enoughChats/chatRate/(lastChatShare-firstChatShare)), 2*batchSeconds)
	texts := min(f.allRanks()*int(batchSeconds/textSeconds), maxRoundRequests)
	batchSeconds = float64(texts) * textSeconds / float64(f.allRanks())

	first, last := seconds(firstChatShare*batchSeconds), seconds(lastChatShare*batchSeconds)
	chats := min(max(int(chatRate*(last-first).Seconds()), 2), MaxSessions)
	w := s.workload(chats, f)
	w.turns = chatTurns
	w.fixedSize = true
	w.timed = true
	w.clients = func(round, turns int) []client {
		clients := s.clients(round, chats, turns, f)
		for i := range clients {
			clients[i].delay = first + (last-first)/time.Duration(chats)*time.Duration(i)
		}
		return clients
	}
	w.batch = batchClients(texts, textTokens, f)
	w.batchWindow = last
	w.description = fmt.Sprintf("%d chats of %d turns that begin within %v, with prompts of about %d tokens and responses of %d, beside a batch of %d texts of about %d tokens, %d at once",
		chats, chatTurns, last.Round(time.Second), s.contextTokens, s.answerTokens, texts, textTokens, len(w.batch))
	return w, nil
}

// chatsPerSecond returns how often a chat begins during the batch.
func (l Load) chatsPerSecond(s shape, f fleet) float64 {
	chatSeconds := chatTurns*float64(s.answerTokens)/f.decodeSpeed + s.pause.Seconds()
	if l.Sessions > 0 {
		return float64(l.Sessions) / chatSeconds
	}
	atOnce := float64(rankChats * f.allRanks())
	if f.slots > 0 {
		atOnce = min(atOnce, float64(f.engines*f.slots)/4)
	}
	return min(atOnce/chatSeconds, chatPrefillShare*f.prefillSpeed*float64(f.allRanks())/float64(s.contextTokens))
}

// batchClients distributes texts of the given mean length among clients that never pause.
func batchClients(texts, textTokens int, f fleet) []client {
	r := rand.New(rand.NewPCG(uint64(texts), 0))
	clients := make([]client, min(batchRequests*f.allRanks(), texts, MaxSessions/2)) // the chats need room in KVCA's queue too
	for i := range clients {
		clients[i].delay = time.Duration(i) * batchStartGap
	}
	for i := range texts {
		var session load.Session
		text := load.Piece{Seed: r.Uint64(), Bytes: f.bytes(textTokens/2 + r.IntN(textTokens))}
		session.AddTurn(load.Turn{User: []load.Piece{text}, AnswerTokens: batchAnswerTokens})
		c := &clients[i%len(clients)]
		c.sessions = append(c.sessions, session)
	}
	return clients
}
