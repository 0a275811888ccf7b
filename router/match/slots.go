package match

import (
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/tables"
	"kvca/state/cbr"
)

// SlotView is what one decision knows of the request's conversation on caches of slots.
//
// The block map believes that all continuations of a prefix stay cached. A cache of slots, as in llama.cpp, holds one whole
// prompt in each slot, and the slot's next request overwrites it. So the conversations that have used such a backend since
// correct that belief. The session table has those, from all nodes.
type SlotView struct {
	// Known says that the last turn went to the eligible backend Home, so long ago as Pause.
	Known     bool
	Home      int
	Pause     time.Duration
	Overwrite fleet.Overwrite // at home
	Lost      bool            // more likely than not
}

// correctForSlots lowers Held and Longest to what idle slots are expected to hold.
func (m *Match) correctForSlots() {
	m.SlotView = SlotView{}
	if !m.set.Slotted {
		return
	}
	shared := m.Shared
	m.findHome(shared)
	view, longest := &m.SlotView, m.Longest
	m.Longest = 0
	for i := range m.set.Facts {
		hadMost := m.Held[i] == longest && longest > shared
		switch {
		case !m.set.Facts[i].Slotted:
		case !m.req.Request.FindsModelLoaded(m.set.Backends[i]):
			m.Held[i] = 0
		case view.Known && i != view.Home:
			m.Held[i] = min(m.heldInSlots(i, true), shared)
		default:
			m.Held[i] = m.heldInSlots(i, isOnlyShared(m.req, m.Held[i], shared))
		}
		if !view.Known && hadMost && m.Held[i] <= shared && m.req.Phase == cbr.FollowUp { // the block map shows its home
			view.Home = i
			view.Lost = true
		}
		m.Longest = max(m.Longest, m.Held[i])
	}
}

// isOnlyShared reports whether so many leading bytes of CBR have nothing of an earlier turn of the request's conversation. shared is the
// length of the shared prefix.
func isOnlyShared(req *query.Query, bytes, shared int64) bool {
	return req.Phase != cbr.FollowUp || bytes <= shared
}

// findHome fills SlotView, and takes off Held what the home backend is expected to have lost.
func (m *Match) findHome(shared int64) {
	last, i := m.Session.lastTurn(m.req.SlotKey())
	// Conversations that open alike share a name, so the block map has to agree.
	if i < 0 || !m.set.Facts[i].Slotted || m.req.Phase != cbr.FollowUp || m.Held[i] < m.Longest {
		return
	}
	view := &m.SlotView
	*view = SlotView{Known: true, Home: i, Pause: m.req.Now - last.At}
	others := m.Session.OthersSince(i, last.At)
	o := fleet.Overwrite{From: min(shared, m.Held[i]), To: m.Held[i]}
	guess := 0.0
	switch {
	case others > 0 && 2*shared >= last.Bytes:
		o.Cause = fleet.BySimilarPrompt
	case max(others, int(requestsOn(m.tables, &m.set.Facts[i]))) >= int(max(m.set.Facts[i].Slots, 1)):
		o.Cause = fleet.ByLackOfSlots
		if m.set.Backends[i].Described().SavesSlots {
			guess = 1
		}
	default:
		return
	}
	// survives is the share of such conversations that answers have shown to be still cached. guess counts as one more answer.
	survives := m.req.Estimates.Survival[o.Cause].With(guess, 1)
	view.Overwrite = o
	view.Lost = survives < 0.5
	m.Held[i] = o.From + int64(survives*float64(o.To-o.From))
}

// heldInSlots is how many of the bytes that the block map believes in would be in the slot that the eligible backend i gives
// the request. The map forgets no overwritten prompt, and does not know which slots are busy. isShared says that those bytes
// are no conversation's own, so that any running request may have their slot. Only this node's requests count as
// occupying one: which prefix a peer's request has is unknown, and a hit that is given up overwrites a slot elsewhere.
func (m *Match) heldInSlots(i int, isShared bool) int64 {
	f, b := &m.set.Facts[i], m.set.Backends[i]
	if m.Held[i] < int64(m.tables.BlockSize) {
		return m.Held[i]
	}
	match, hasPrompts := b.SlotCache().Find(m.req.Chain)
	upTo := func(blocks int) int64 { return min(m.Held[i], int64(blocks*m.tables.BlockSize)) }
	held := m.Held[i]
	// What is in none of the slots that this node knows of is lost, unless a peer has put it there or the engine has saved it.
	missing := m.Walk.Expected(f.Number) > match.Blocks
	if missing && !m.tables.HasPeers() && !b.SavesPrompts() {
		held, missing = upTo(match.Blocks), false
	}
	switch requests := requestsOn(m.tables, f); {
	case requests == 0 || requests >= int64(f.Slots): // a request that waits gets a slot that has its prefix
		return held
	case missing && (hasPrompts || !isShared):
		return held
	case !isShared && upTo(match.Blocks) > m.Shared: // the last turn may not be closed yet
		return held
	case match.IdleBlocks == 0 || match.IdleBlocks < match.Blocks:
		return upTo(match.IdleBlocks)
	}
	return held
}

// requestsOn counts the requests that a backend has.
func requestsOn(t *tables.Tables, f *fleet.Facts) int64 { return f.Requests(t.Loads.Load(f.Number)) }
