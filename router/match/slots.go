package match

import (
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/tables"
	"kvca/state/cbr"
)

// SlotView describes whether the request's conversation is still cached on a slotted backend.
//
// The block map assumes that all continuations of a prefix stay cached. A slotted engine such as llama.cpp, however,
// keeps one whole prompt in each slot, and the slot's next request overwrites it. The block map's result is therefore
// corrected for the other conversations that have used the backend since the last turn. The session table has these
// conversations from all nodes.
type SlotView struct {
	// Known is true if the session table shows that the last turn went to the eligible backend Home. Pause is the time
	// since that turn. If Known is false, Home and Lost may still be inferred from the block map.
	Known     bool
	Home      int
	Pause     time.Duration
	Overwrite fleet.Overwrite // the part of the conversation that may be overwritten on Home
	Lost      bool            // the conversation is more likely overwritten than not
}

// correctForSlots lowers Held and Longest to what the slots that the request can get are expected to contain.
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
		// Without an entry in the session table, the backend with the longest match in the block map is the home.
		if !view.Known && hadMost && m.Held[i] <= shared && m.req.Phase == cbr.FollowUp {
			view.Home = i
			view.Lost = true
		}
		m.Longest = max(m.Longest, m.Held[i])
	}
}

// isOnlyShared reports whether a prefix of the given length in bytes contains none of the conversation's own earlier
// turns. shared is the length of the shared prefix.
func isOnlyShared(req *query.Query, bytes, shared int64) bool {
	return req.Phase != cbr.FollowUp || bytes <= shared
}

// findHome fills SlotView, and subtracts from Held what the backend of the last turn is expected to have lost.
func (m *Match) findHome(shared int64) {
	last, i := m.Session.lastTurn(m.req.SlotKey())
	// Conversations that start alike have the same key, so the block map must confirm the backend.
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
	// survives is the fraction of such conversations that responses have shown to be still cached. guess is a prior
	// with the weight of one response.
	survives := m.req.Estimates.Survival[o.Cause].With(guess, 1)
	view.Overwrite = o
	view.Lost = survives < 0.5
	m.Held[i] = o.From + int64(survives*float64(o.To-o.From))
}

// heldInSlots returns how much of Held[i] is in the slot that the eligible backend i would give to the request. The
// block map alone overestimates this, because it keeps overwritten prompts and does not know which slots are busy.
//
// isShared is true if the prefix is not specific to this conversation, so that any running request may occupy its slot.
// Only this node's requests count as occupying a slot. The prefixes of peers' requests are unknown, and giving up a
// possible cache hit would overwrite a slot on another backend.
func (m *Match) heldInSlots(i int, isShared bool) int64 {
	f, b := &m.set.Facts[i], m.set.Backends[i]
	if m.Held[i] < int64(m.tables.BlockSize) {
		return m.Held[i]
	}
	match, hasPrompts := b.SlotCache().Find(m.req.Chain)
	upTo := func(blocks int) int64 { return min(m.Held[i], int64(blocks*m.tables.BlockSize)) }
	held := m.Held[i]
	// Blocks that are in none of the slots known to this node are lost, unless a peer has sent them or the engine has
	// saved them outside its slots.
	missing := m.Walk.Expected(f.Number) > match.Blocks
	if missing && !m.tables.HasPeers() && !b.SavesPrompts() {
		held, missing = upTo(match.Blocks), false
	}
	switch requests := requestsOn(m.tables, f); {
	case requests == 0 || requests >= int64(f.Slots): // all slots are free, or the request waits for its slot
		return held
	case missing && (hasPrompts || !isShared):
		return held
	case !isShared && upTo(match.Blocks) > m.Shared: // the last turn's ticket may not be closed yet
		return held
	case match.IdleBlocks == 0 || match.IdleBlocks < match.Blocks:
		return upTo(match.IdleBlocks)
	}
	return held
}

// requestsOn returns the number of active requests on a backend, including requests that bypass the gateway.
func requestsOn(t *tables.Tables, f *fleet.Facts) int64 { return f.Requests(t.Loads.Load(f.Number)) }
