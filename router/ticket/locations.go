package ticket

import (
	"time"

	"kvca/router/tables"
	"kvca/state"
	"kvca/state/session"
)

// locations manages a request's blocks in the block map. The blocks are expected (tentative) from the reservation on,
// and are confirmed when the response begins. Ticket.mu guards expected and announced.
type locations struct {
	tables       *tables.Tables
	backend      state.BackendNumber
	generation   uint64
	chain        []uint64
	mark         uint64 // the mark at the end of the prompt, or 0
	previousMark uint64 // the mark of the previous turn if this backend has it, or 0

	expected bool // this node's block map lists the chain as expected on the backend
	// announced is true if the chain was announced to the peers.
	announced bool
}

// resendAfterIdle is the idle time from which a known prefix is sent to the peers again.
//
// Normally, peers receive only the new blocks of a chain. These are useless to a peer that has just evicted or expired
// the preceding blocks, and that peer would fail to match the conversation on every later turn. Nodes drop old blocks
// at slightly different times, so a chain that may be old is sent in full.
const resendAfterIdle = 30 * time.Second

// announce notifies the peers of the blocks that the backend is about to cache, unless they know all of them. known is
// the number of leading blocks that the backend already has, and idle is how long these have been unused.
func (l *locations) announce(known int, idle time.Duration) {
	if l.tables.Announcer == nil {
		return
	}
	from := known
	if idle >= min(resendAfterIdle, l.tables.Locations.TTL()/2) {
		from = 0
	} else if known == len(l.chain) && (l.mark == 0 || l.tables.Holds(l.backend, l.mark)) {
		return
	}
	l.announced = l.tables.Announcer.Announce(l.backend, l.generation, l.chainWithMark(), from)
}

// learn confirms the chain in the block map. The request's mark is appended to the chain, so that the mark counts as a
// continuation of the last block and is evicted before that block.
//
// The previous turn's mark is removed, because it would otherwise look like another conversation with the same prefix.
// It is removed first, or a full mirror would appear to have free space afterwards.
func (l *locations) learn(now time.Duration) {
	if l.previousMark != 0 && l.mark != 0 && l.previousMark != l.mark {
		l.tables.Locations.Forget(l.backend, []uint64{l.previousMark}, 0)
	}
	if l.announced {
		l.tables.Announcer.Confirm(l.backend, l.generation, l.chainWithMark(), now)
	} else {
		l.tables.Locations.Learn(l.backend, l.generation, l.chainWithMark(), now)
	}
}

// chainWithMark returns the chain, followed by the request's mark if it has one.
func (l *locations) chainWithMark() []uint64 {
	if l.mark == 0 {
		return l.chain
	}
	return append(l.chain, l.mark)
}

// unexpect removes the expected blocks from this node's block map. Later calls do nothing.
func (l *locations) unexpect() {
	if l.expected {
		l.expected = false
		l.tables.Locations.Unexpect(l.backend, l.chain)
	}
}

// retract notifies the peers that an announced request has ended without a successful response.
func (l *locations) retract() {
	if l.announced {
		l.tables.Announcer.Retract(l.backend, l.generation, l.chainWithMark())
	}
}

// recordTurn records a turn with a prompt of the given length in the session table.
func (l *locations) recordTurn(key session.Key, bytes int64, now time.Duration) {
	l.tables.Sessions.Record(session.Turn{Key: key, Backend: l.backend, Generation: l.generation, Bytes: bytes, At: now})
}
