package proxy

import (
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/panics"
)

// A request gives back all that it holds through these two lists, whichever way it ends. Whatever a stage
// reserves has a row here. Each function does nothing if the request holds no such thing, so a stage may
// also call it early.
var (
	// modelReleases are for what belongs to the request's current model. The ticket comes early: it
	// refers to the chain, and a waiter that is woken must find its load gone.
	modelReleases = []func(*admission){
		(*admission).releaseTicket,
		(*admission).releasePlace,
		(*admission).endDemand,
		(*admission).closeQuery,
		func(x *admission) { x.routing.releaseChain() },
	}
	// requestReleases are for what lasts as long as the request.
	requestReleases = []func(*admission){
		(*admission).releasePermit,
		(*admission).releaseSocketSlot,
		(*admission).releaseBodyID,
		func(x *admission) { x.body.release() },
		func(x *admission) { x.entry.Close() },
		(*admission).endInFlight,
	}
)

// serve runs a door's work on an open request, and closes the request. fail gives the client an error,
// which may be that of a panic. No panic leaves serve.
func (x *admission) serve(work func() error, fail func(error)) {
	var err error
	if caught := panics.Catch(func() { err = work() }); caught != nil {
		err = x.p.reportPanic(caught, x.client.id)
	}
	if err != nil {
		x.guard(func(*admission) { fail(err) })
	}
	x.close()
}

// close releases all that the request holds, and publishes its record.
func (x *admission) close() {
	x.guard((*admission).noteUnsentPrompt)
	x.release(modelReleases)
	x.release(requestReleases)
	x.guard((*admission).publishRecord)
}

// release calls each of the functions, also if an earlier one panics.
func (x *admission) release(releases []func(*admission)) {
	for _, release := range releases {
		x.guard(release)
	}
}

// guard calls a step of the clean-up, and reports its panic.
func (x *admission) guard(step func(*admission)) {
	if caught := panics.Catch(func() { step(x) }); caught != nil {
		_ = x.p.reportPanic(caught, x.client.id) // the client has its answer
	}
}

// releaseTicket gives back the load and the turn of the last attempt, unless a background job goes on with them.
func (x *admission) releaseTicket() {
	if !x.holdsTicket {
		return
	}
	x.holdsTicket = false
	if x.job != nil {
		x.leaveJob()
	} else {
		x.turn.Release(x.ticket.Close)
	}
}

// releasePlace ends the session's turn, if the request has a place.
func (x *admission) releasePlace() {
	place := x.routing.request.Place
	x.routing.request.Place = nil
	place.Close(x.end == attempt.Whole || x.end == attempt.Aborted && x.begun && !x.result.Abandoned) // a job goes on with a turn that it has aborted
}

// endInFlight takes the request out of Proxy.InFlight.
func (x *admission) endInFlight() {
	if !x.dryRun {
		x.p.inFlight.Add(-1)
	}
}
