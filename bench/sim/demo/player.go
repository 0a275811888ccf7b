package demo

import (
	"context"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"kvca/bench/sim/load"
	"kvca/internal/timing"
)

// Player sends a script's conversations to one gateway of one or more nodes. All sessions run
// concurrently, and each has one conversation after another.
type Player struct {
	// URLs are the addresses of the gateway's nodes. Each turn goes to a random one. The nodes must
	// have their debug headers on.
	URLs   []string
	Script Script
	// Sessions is how many conversations there are at a time.
	Sessions int
	// Tally is where results go.
	Tally *Tally

	client *load.SessionClient
}

// Bounds of a player's waits.
const (
	turnLimit = time.Minute     // of one turn, from its request to its last byte
	endGrace  = 5 * time.Second // for turns that are in flight when the player stops
)

// Run sends conversations until ctx ends, and then gives the turns in flight a few seconds to
// finish. Turns that have to be cancelled are not counted.
func (p *Player) Run(ctx context.Context) {
	transport := &http.Transport{MaxIdleConns: p.Sessions, MaxIdleConnsPerHost: p.Sessions, IdleConnTimeout: turnLimit}
	defer transport.CloseIdleConnections()
	p.client = &load.SessionClient{
		HTTP: &http.Client{Transport: transport, Timeout: turnLimit}, URLs: p.URLs, Model: p.Script.Model, Salt: p.Script.Seed,
	}

	turns, cut := context.WithCancel(context.WithoutCancel(ctx))
	var sessions, watch sync.WaitGroup
	watch.Go(func() { cutLate(ctx, turns, cut) })
	for i := range p.Sessions {
		sessions.Go(func() { p.session(ctx, turns, i) })
	}
	sessions.Wait()
	cut()
	watch.Wait()
}

// cutLate cancels the turns that are still running endGrace after ctx has ended. It returns once
// turns has been cancelled, whether by itself or by another caller.
func cutLate(ctx, turns context.Context, cut context.CancelFunc) {
	select {
	case <-ctx.Done():
	case <-turns.Done():
		return
	}
	timing.Sleep(turns, endGrace)
	cut()
}

// session runs one conversation after another. It starts somewhere within the first pause, so that
// sessions are not synchronized.
func (p *Player) session(ctx, turns context.Context, id int) {
	longest := time.Duration(p.Script.ThinkMillis.Max) * time.Millisecond
	if !timing.Sleep(ctx, longest*time.Duration(id)/time.Duration(p.Sessions)) {
		return
	}
	for n := 0; ctx.Err() == nil; n++ {
		conversation, rest := p.Script.conversation(id, n)
		p.client.Play(ctx, turns, conversation, func(o load.Outcome) {
			if turns.Err() == nil {
				p.Tally.Add(resultOf(o))
			}
		})
		timing.Sleep(ctx, rest)
	}
}

func resultOf(o load.Outcome) Result {
	if o.Err != nil {
		return Result{Err: o.Err}
	}
	a, followUp := o.Answer, o.Previous != nil
	return Result{
		Backend: a.Backend, FollowUp: followUp, Kept: followUp && a.Backend == o.Previous.Backend,
		Prompt: a.Prompt, Cached: a.Cached, TTFT: a.TTFT, AnswerTime: o.Elapsed,
	}
}

// Span is a range that values are drawn from, both ends included.
type Span struct{ Min, Max int }

func (s Span) draw(r *rand.Rand) int { return s.Min + r.IntN(s.Max-s.Min+1) }

// Script describes the conversations. It is a plain value, so two players may share one.
type Script struct {
	// Model is what requests ask for.
	Model string
	// Seed determines all text.
	Seed uint64

	// Tenants is how many system prompts there are; each conversation has one.
	Tenants int
	// SystemBytes is the length of a system prompt.
	SystemBytes int

	// Turns is how many questions a conversation has.
	Turns Span
	// QuestionBytes is the length of a question.
	QuestionBytes Span
	// DocumentEvery makes one in this many conversations begin with a document. 0 means none.
	DocumentEvery int
	// DocumentBytes is the length of a document.
	DocumentBytes Span
	// ThinkMillis is how long a user reads and types before the next question. No turn follows at
	// once, so that a gateway that responds instantly does not cause a busy loop.
	ThinkMillis Span
}

// DefaultScript returns the demo's default: chats of a few turns, half of them about a document.
func DefaultScript(model string, seed uint64) Script {
	return Script{
		Model: model, Seed: seed,
		Tenants: 5, SystemBytes: 2000,
		Turns: Span{3, 9}, QuestionBytes: Span{1000, 2000},
		DocumentEvery: 2, DocumentBytes: Span{8_000, 32_000},
		ThinkMillis: Span{400, 1600},
	}
}

// conversation draws the n-th conversation of a session, and the pause that follows it.
func (s *Script) conversation(session, n int) (turns load.Session, rest time.Duration) {
	r := rand.New(rand.NewPCG(s.Seed, uint64(session)<<32|uint64(n)))
	for i := range s.Turns.draw(r) {
		t := load.Turn{User: []load.Piece{{Seed: r.Uint64(), Bytes: s.QuestionBytes.draw(r)}}}
		if i > 0 {
			t.Pause = s.think(r)
		} else {
			tenant := r.IntN(max(s.Tenants, 1))
			t.System = []load.Piece{{Seed: uint64(tenant), Bytes: s.SystemBytes}}
			t.User[0].Bytes += s.documentBytes(r)
		}
		turns.AddTurn(t)
	}
	return turns, s.think(r)
}

// documentBytes draws the length of a conversation's document, 0 if it has none.
func (s *Script) documentBytes(r *rand.Rand) int {
	if s.DocumentEvery > 0 && r.IntN(s.DocumentEvery) == 0 {
		return s.DocumentBytes.draw(r)
	}
	return 0
}

func (s *Script) think(r *rand.Rand) time.Duration {
	return time.Duration(s.ThinkMillis.draw(r)) * time.Millisecond
}
