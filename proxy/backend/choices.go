package backend

import (
	"time"

	"kvca/router"
)

// ObserveChoices sets a function that is called after each change of which backends a request may go to: of their
// health, models, roles or groups, or of the requests that avoid them. It is called under locks, so it must neither
// block nor call the pool.
func (p *Pool) ObserveChoices(observe func()) { p.onChoices.Store(&observe) }

func (p *Pool) reportChoices() {
	if observe := p.onChoices.Load(); observe != nil {
		(*observe)()
	}
}

// reportEndOfAvoidance calls reportChoices once a pair of the avoid list has expired. Each pair has one such timer.
func (p *Pool) reportEndOfAvoidance(b *router.Backend, s Scope) {
	p.avoided.mu.Lock()
	left := time.Until(p.avoided.entries[s][b].until)
	p.avoided.mu.Unlock()
	if left > 0 {
		time.AfterFunc(left, func() { p.reportEndOfAvoidance(b, s) })
	} else {
		p.reportChoices()
	}
}
