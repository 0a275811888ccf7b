package ticket

import (
	"kvca/internal/pace"
	"kvca/internal/room"
	"kvca/router/internal/fleet"
	"kvca/state/cbr"
)

// newWork returns nil where all requests have one priority. Flex requests at another node show only in the ledger.
func (r *planReader) newWork(b *fleet.Backend, n room.Need) *fleet.BookedWork {
	if n.Rank < room.First && pace.SequencesBelow(new(r.Fleet.Occupancy(b).Work), 0) == 0 {
		return nil
	}
	w := &fleet.BookedWork{Level: pace.Level(n.Rank), Sequences: n.Sequences, Contexts: min(n.Prompt, r.Query.Bytes) * n.Sequences}
	if r.Query.Media {
		w.Contexts = n.Prompt
	}
	if r.Query.IsPaced() {
		w.Timer = new(pace.Timer)
		w.Goal = r.Query.TimePerToken
		w.Pause = r.Limits.Gathering.PauseOn(b)
		w.GatheredPercent = r.Limits.Gathering.Percent
	}
	return w
}

// learnPause counts a booked stream if it continues a long conversation.
func (r *planReader) learnPause() {
	if r.Match.Phase != cbr.FollowUp {
		return
	}
	p, long := &r.Query.Estimates.Pauses, r.Query.Estimates.BytesWorthKeeping()
	switch {
	case r.Match.Longest-r.Match.Shared > long:
		p.AddHit(r.Match.Walk.Idle, r.Query.Now)
	case r.Match.Novel(r.Match.Longest) > long && r.Match.Mark.Bytes == 0:
		p.AddMiss(r.Query.Now)
	}
}

// TimesEvents reports whether NoteEvents times the tokens: under AutoMaxActive, for a stream beside lower priorities.
func (t *Ticket) TimesEvents() bool {
	return t.context != nil && t.context.Work != nil && t.context.Work.Timer != nil
}

// NoteEvents is NoteTokens for a stream with one token in each event.
func (t *Ticket) NoteEvents(events int64) { NoteTokens(t, float64(events)) }

// NoteTokens is router.NoteTokens.
func NoteTokens(t *Ticket, tokens float64) {
	if t.context != nil && t.streamed.Swap(int64(tokens)) < int64(tokens) {
		fleet.AccountOf(t.Backend).NoteProgress()
	}
	if !t.TimesEvents() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	timer, now := t.context.Work.Timer, t.issuer.tables.Now()
	if t.closed || !timer.Add(pace.Mark{Tokens: tokens, Beats: fleet.AccountOf(t.Backend).Beats(), At: now}) {
		return
	}
	t.entry().AddSample(timer, now)
}
