package admissiontest

import (
	"fmt"
	"time"

	"kvca/bench/sim/engine"
)

const (
	chatTenant = "chat"
	// chatTurns is the length of a conversation.
	chatTurns = 3
	// followUpTokens is the mean length of a user's later messages.
	followUpTokens = 60
	jumpFactor     = 10
	// leadSeconds is how long before the batch the chats begin, unless the draw starts them later.
	leadSeconds = 15
)

// chats describes the interactive tenant, which has the higher priority class. On an embedding
// engine, its requests are single queries.
type chats struct {
	prompt, answer int     // mean tokens; prompt is for a first turn
	rate           float64 // turns per second
	from           float64 // seconds from the batch's start
	model          string
	// If returnAt is not 0, the chats stop after visitSeconds, and resume at that second.
	returnAt float64
	// From jumpAt on, unless that is 0, the rate is jumpFactor times as high.
	jumpAt float64
	// pause is the minimum time between a response and its follow-up, in seconds.
	pause   float64
	limited bool // the requests have max_tokens
	// isRegular sends turns at equal intervals, as a monitor does.
	isRegular bool
	users     int // the number of distinct end user IDs
	silence   silence
	goal      time.Duration // their time_per_token, or 0
}

// drawChats returns chats that use 3 to 10 % of their bottleneck resource. It assumes that steps
// take twice as long as on an idle engine.
func drawChats(d dice, f fleet) chats {
	c := chats{model: model, prompt: d.between(100, min(2000, f.MaxModelLen/12)), answer: d.between(50, 200)}
	c.from = oneOf[float64](d, -leadSeconds, -leadSeconds, 15)
	c.limited = f.kind == llamaCpp || oneOf(d, true, false)
	if f.attention != engine.FullAttention { // so that most responses fill a block
		c.answer = max(c.answer, f.Profile.BlockTokens*2/3)
	}
	if f.kind == embedder {
		c.prompt = d.between(20, 100)
		c.answer = 1
	}
	second := shape{prompt: c.prompt + c.answer + followUpTokens, answer: c.answer, choices: 1}
	limits := sequenceLimits(f, second)
	promptSeconds := estimateFull(f, second).promptSeconds
	heldSeconds := promptSeconds + 2*float64(c.answer)*f.Profile.DecodeStep.Seconds()
	fullRate := f.allRanks() * min(1/promptSeconds, min(limits[memory], limits[slots])/heldSeconds)
	c.rate = min(fullRate*float64(d.between(3, 10))/100, 4)
	return c
}

func (c chats) String() string {
	start := "early"
	if c.returnAt > 0 {
		start = fmt.Sprintf("come=%gs return=%gs", c.from, c.returnAt)
	} else if c.from > 0 {
		start = "silent"
	}
	if c.model == adapter {
		start += " on-adapter"
	}
	return fmt.Sprintf("%s rate=%.2f in=%d out=%d", start, c.rate, c.prompt, c.answer) + describeHabits(c.silence, c.users)
}

// conversation is a chat between two turns.
type conversation struct {
	history string
	turns   int
}

// runChats sends turns open-loop, at random times that don't depend on the responses. So a stall
// does not reduce the number of samples taken during it.
func (w *world) runChats() {
	d := newDice(w.seed, 1)
	paused := make(chan conversation, 16) // a conversation that does not fit ends
	w.sleepUntil(w.chats.from)
	for w.now() < w.end {
		go w.sendTurn(d.fork(), paused)
		rate := w.chats.rate
		if w.chats.jumpAt > 0 && w.now() > w.chats.jumpAt {
			rate *= jumpFactor
		}
		gap := d.ExpFloat64()
		if w.chats.isRegular {
			gap = 1
		}
		time.Sleep(seconds(gap / rate))
		if w.now() > w.chats.from+visitSeconds && w.isVisit() {
			w.sleepUntil(w.chats.returnAt)
		}
	}
}

// sendTurn continues the conversation that has paused longest, or begins one.
func (w *world) sendTurn(d dice, paused chan conversation) {
	var c conversation
	tokens := w.chats.prompt
	if d.IntN(chatTurns) > 0 {
		select {
		case c = <-paused:
			tokens = followUpTokens
		default:
		}
	}
	r := request{tenant: chatTenant, model: w.chats.model, embeds: w.fleet.kind == embedder, streams: true, choices: 1, history: c.history}
	r.users = w.chats.users
	r.silence = w.chats.silence
	r.answerTokens = d.around(w.chats.answer)
	r.text = d.text(d.around(tokens))
	if w.chats.limited {
		r.maxTokens = 3 * w.chats.answer
	}
	answer, ok := w.send(d, r)
	c.history += message("user", r.text) + message("assistant", answer)
	c.turns++
	if !ok || r.embeds || c.turns == chatTurns {
		return
	}
	time.Sleep(seconds(w.chats.pause))
	select {
	case paused <- c:
	default:
	}
}
