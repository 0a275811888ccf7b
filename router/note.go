package router

import (
	"time"

	"kvca/state/session"
)

// PutNote puts a hash among the sessions, where all nodes find it until it has not been put for session.MaxIdle or
// gives way to newer sessions. It counts as no load. Peers take it only if they know the backend b.
func (r *Router) PutNote(hash uint64, b *Backend) {
	r.cfg.Sessions.Record(session.Turn{Key: session.NoteKey(hash), Slot: b.Slot, Generation: r.locations.Generation(b.Slot), At: r.now()})
}

// FindNote reports whether any node has put that note, and how long ago that last happened.
func (r *Router) FindNote(hash uint64) (age time.Duration, found bool) {
	now := r.now()
	last, found := r.cfg.Sessions.Last(session.NoteKey(hash), now)
	return now - last.At, found
}
