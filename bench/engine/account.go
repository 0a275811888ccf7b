package engine

import "time"

// Account is what the requests of one Request.Owner have got of an engine.
type Account struct {
	// Prompts counts sequences at their first token, and PromptTokens their prompts, cached or not. These two and OutputTokens
	// are useful work: nothing counts again after a preemption, and an overflow takes back what its requests had got.
	Prompts, PromptTokens, OutputTokens int
	// Overflowed counts the sequences that failed in a shared context.
	Overflowed int
	// PrefillTime is the part of the steps that computed its prompts, useful or not.
	PrefillTime time.Duration
	// Running and Waiting are its sequences now.
	Running, Waiting int
	// KVUsage is the share of the cache that they hold now, 0 to 1. The holders of a shared block divide it.
	KVUsage float64
}

// Account returns an owner's account. It visits each block that the owner holds.
func (e *Engine) Account(owner string) Account {
	a := *e.accountOf(owner)
	for _, s := range e.live {
		switch {
		case s.Owner != owner:
		case s.running:
			a.Running++
			a.KVUsage += e.heldBlocks(s) / float64(e.pool.size)
		default:
			a.Waiting++
		}
	}
	return a
}

func (e *Engine) accountOf(owner string) *Account {
	if e.accounts[owner] == nil {
		e.accounts[owner] = new(Account)
	}
	return e.accounts[owner]
}

func (e *Engine) heldBlocks(s *seq) (blocks float64) {
	for _, i := range s.held {
		blocks += 1 / float64(e.pool.blocks[i].refs)
	}
	for _, b := range s.states {
		blocks += 1 / float64(e.pool.blocks[b.block].refs)
	}
	return blocks
}

func (e *Engine) countFirstToken(s *seq) {
	e.stats.Started.add(s)
	e.stats.FirstTokens++
	s.account.Prompts++
	s.account.PromptTokens += s.PromptTokens
}

func (a *Account) countOverflow(s *seq) {
	a.Overflowed++
	if s.generated > 0 {
		a.Prompts--
		a.PromptTokens -= s.PromptTokens
		a.OutputTokens -= s.generated
	}
}
