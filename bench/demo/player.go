package demo

import (
	"context"
	"net/http"
	"sync"
	"time"

	"kvca/bench/load"
	"kvca/proxy/timing"
)

// Bounds of a player's waits.
const (
	turnLimit = time.Minute     // of one turn, from its request to its last byte
	endGrace  = 5 * time.Second // for turns that are under way when the player is to end
)

// Player holds a script's conversations with one gateway of one or more nodes: in
// each session one after another, all sessions side by side.
type Player struct {
	// URLs are where the gateway's nodes take requests; each turn goes to one of
	// them at random. They have their debug headers on.
	URLs   []string
	Script Script
	// Sessions is how many conversations there are at a time.
	Sessions int
	// Tally is where results go.
	Tally *Tally

	client *load.SessionClient
}

// Run plays until ctx ends, lets turns that are under way end within a few
// seconds, and returns when nothing is left. What has to be cut is not counted.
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

// cutLate cuts turns that go on for too long after ctx has ended. It returns when
// they are cut, by itself or by others.
func cutLate(ctx, turns context.Context, cut context.CancelFunc) {
	select {
	case <-ctx.Done():
	case <-turns.Done():
		return
	}
	timing.Sleep(turns, endGrace)
	cut()
}

// session holds one conversation after another. It starts somewhere within the
// first pause, so that sessions don't go in step.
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
