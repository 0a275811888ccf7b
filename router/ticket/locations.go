package ticket

import (
	"time"

	"kvca/router/tables"
	"kvca/state"
	"kvca/state/session"
)

// locations are a request's blocks in the block map. They are tentative from the booking on, and are learned as the answer
// begins. Ticket.mu guards the last three fields.
type locations struct {
	tables       *tables.Tables
	backend      state.BackendNumber
	generation   uint64
	chain        []uint64
	mark         uint64 // of the whole request, 0 for none
	previousMark uint64 // of the request before, where this backend served it

	expected bool // the chain is tentatively the backend's
	// announced is whether the chain was announced to the peers.
	announced bool
}

// Peers get a chain as its new blocks, which is of no use to one that has just evicted or
// expired the blocks before them: it would miss the conversation at every later turn. Nodes
// drop old blocks at slightly different times, so chains that may be old are sent whole.
//
// resendAfterIdle is the idle time from which a known prefix is sent again.
const resendAfterIdle = 30 * time.Second

// announce tells the peers what the backend is about to hold, if anything is new. It holds
// the first known blocks already, unused for the time idle.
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

// learn learns the chain with the request's own mark behind it, so that the mark
// counts as one of the continuations of its last block and is evicted before it.
// The mark of the request before has done its work: dropped, it is no longer
// taken for another conversation that shares the prefix. It is dropped first, or
// a full mirror would seem to have room afterwards.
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

// chainWithMark is the chain with the request's mark behind it, if it has one.
func (l *locations) chainWithMark() []uint64 {
	if l.mark == 0 {
		return l.chain
	}
	return append(l.chain, l.mark)
}

// unexpect ends the tentative locations at this node. It does nothing the second time.
func (l *locations) unexpect() {
	if l.expected {
		l.expected = false
		l.tables.Locations.Unexpect(l.backend, l.chain)
	}
}

// retract tells the peers that an announced request has come to nothing.
func (l *locations) retract() {
	if l.announced {
		l.tables.Announcer.Retract(l.backend, l.generation, l.chainWithMark())
	}
}

// recordTurn puts a turn of so many bytes of CBR into the session table.
func (l *locations) recordTurn(key session.Key, bytes int64, now time.Duration) {
	l.tables.Sessions.Record(session.Turn{Key: key, Backend: l.backend, Generation: l.generation, Bytes: bytes, At: now})
}
