package benchmark

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sort"
	"time"

	"kvca/bench/load"
)

// workload is the load of all rounds. Both sides get the same sessions from it.
type workload struct {
	description string
	warnings    []string

	// Each of lanes clients plays one session after another. next returns a lane's n-th session in a round.
	lanes int
	next  func(round, lane, n int) load.Session
	// pause is the mean time between two sessions of a lane.
	pause time.Duration

	// timed, if lanes is 0, has each round's sessions, whose turns have their own times.
	timed [roundCount][]load.Session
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

// Workloads lists the values of Benchmark.Workload.
func Workloads() []string { return slices.Sorted(maps.Keys(shapes)) }

// Below these lengths a run would measure nothing of use.
const MinPromptTokens, MinAnswerTokens = 64, 2

// sizeWorkload fits the load to a fleet, and to the time for which a side sends in a round.
func (b *Benchmark) sizeWorkload(f fleet, sending time.Duration) (*workload, error) {
	if b.Trace != nil {
		return traceWorkload(b.Trace, b.Sessions, f, sending)
	}
	full := shapes[b.Workload]
	s := b.fittedShape(f, sending)
	shrunk := b.PromptTokens == 0 && 2*s.contextTokens < full.contextTokens || b.AnswerTokens == 0 && 2*s.answerTokens < full.answerTokens
	if most := f.longestRequest() * 2 / 3; s.contextTokens+s.answerTokens > most {
		return nil, fmt.Errorf("--prompt-tokens and --answer-tokens are %d together: want at most %d, since lengths vary and the engines' context has %d",
			s.contextTokens+s.answerTokens, most, f.contextTokens)
	}
	if s.contextTokens < MinPromptTokens || s.answerTokens < MinAnswerTokens {
		return nil, fmt.Errorf("in %v these engines get through prompts of only %d tokens with answers of %d: want a longer --duration, or a longer context",
			b.Duration, s.contextTokens, s.answerTokens)
	}
	w := &workload{lanes: cmp.Or(b.Sessions, f.sessions(s.contextTokens, sending)), pause: s.pause}
	s.systemPrompts = cmp.Or(s.systemPrompts, w.lanes)
	w.next = func(round, lane, n int) load.Session {
		return s.draw(rand.New(rand.NewPCG(uint64(round), uint64(lane)<<32|uint64(n))), f)
	}
	w.description = fmt.Sprintf("%d %s at once, with prompts of about %d tokens, answers of %d and pauses of %v",
		w.lanes, s.noun, s.contextTokens, s.answerTokens, s.pause.Round(time.Millisecond))
	if shrunk {
		w.warnings = append(w.warnings, fmt.Sprintf("The load was shrunk to fit the engines and --duration. In full, prompts have %d tokens and answers %d. "+
			"Shorter answers raise the gain from caches, and shorter prompts lower it. %s", full.contextTokens, full.answerTokens, b.durationAdvice(f, s)))
	}
	return w, nil
}

// fittedShape returns the workload's shape on a fleet. Lengths that the user gave stay as they are.
func (b *Benchmark) fittedShape(f fleet, sending time.Duration) shape {
	s := shapes[b.Workload].fit(f, sending)
	s.contextTokens = cmp.Or(b.PromptTokens, s.contextTokens)
	s.answerTokens = cmp.Or(b.AnswerTokens, s.answerTokens)
	return s
}

// durationAdvice says in a sentence which --duration gives the longest prompts and answers that the fleet allows.
func (b *Benchmark) durationAdvice(f fleet, current shape) string {
	const mostMinutes = int(MaxDuration / time.Minute)
	shapeAt := func(minutes int) shape {
		rounds := time.Duration(minutes-1) * time.Minute // one is for the checks
		return b.fittedShape(f, b.sendingTime(rounds))
	}
	longest := shapeAt(mostMinutes)
	isLongest := func(s shape) bool {
		return s.contextTokens >= longest.contextTokens && s.answerTokens >= longest.answerTokens
	}
	if isLongest(current) {
		return "The engines' context or caches allow no more."
	}
	minutes := sort.Search(mostMinutes, func(minutes int) bool { return isLongest(shapeAt(minutes)) })
	return fmt.Sprintf("With --duration %dm, prompts get %d tokens and answers %d.", minutes, longest.contextTokens, longest.answerTokens)
}

// fit shortens what the fleet could not hold, or get through in time.
func (s shape) fit(f fleet, sending time.Duration) shape {
	turn := sending / turnsPerRound
	sharing := min(cmp.Or(f.slots, minEngineSessions), minEngineSessions)
	s.contextTokens = min(s.contextTokens, f.longestRequest()/2, f.budgetTokens(sending)/sharing)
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
		if total > f.longestRequest() {
			break
		}
		session.AddTurn(turn)
		turn.System = nil
		turn.Pause = time.Duration(float64(s.pause) * (0.5 + r.Float64()))
		question = vary(s.question * context)
	}
	return session
}
