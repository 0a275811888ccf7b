package booking

import (
	"sync/atomic"

	"kvca/proxy/backend"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/waiting"
	"kvca/router/query"
	"kvca/router/ticket"
)

// Reservation is what one attempt holds: load on a backend, and a slot if the queue is on.
type Reservation struct {
	// Ticket identifies the backend. Its decision stays readable after the reservation is released.
	Ticket *ticket.Ticket
	// Routing is the request as the router got it.
	Routing *query.Request
	// Query is nil unless the KV index was asked. Its methods may be called on nil.
	Query *kvlookup.Query

	use  waiting.RoomUse
	held bool           // release has yet to be called
	job  *backgroundJob // nil unless the reservation may outlast the request
	// chargedText is the length of the response, in bytes, up to which the tenant's charge is
	// valid.
	chargedText int64
}

// chargeStep is the number of bytes of text after which a stream is charged again: about 64 tokens.
const chargeStep = 256

// ChargeText renews the tenant's charge for a stream with the given bytes of text. The stream may
// have outgrown its expected length, and other requests may have come to share its prefix. Tenants
// pay by a request's size only under --max-active auto. The charge is computed for the middle of
// the next chargeStep bytes, so it is right on average.
func (r *Reservation) ChargeText(bytes int64) {
	if r.use.PaysBySize() && bytes > r.chargedText {
		r.chargeStepFrom(bytes)
	}
}

func (r *Reservation) chargeStepFrom(bytes int64) {
	r.chargedText = bytes + chargeStep
	r.use.Charge(r.Ticket.UnitsAt(bytes + chargeStep/2))
}

// NamedRank reports whether the gateway has specified a data-parallel rank in the attempt.
func (r *Reservation) NamedRank() bool {
	_, named := r.Ticket.Rank()
	if !named && r.Ticket.Prefill != nil {
		_, named = r.Ticket.Prefill.Rank()
	}
	return named
}

// release releases the load and the slot, unless a background job continues to use them. A second
// call does nothing.
func (r *Reservation) release() {
	if !r.held {
		return
	}
	r.held = false
	job := r.job
	if job == nil {
		r.use.Release(r.Ticket.Close)
		return
	}
	r.job = nil
	r.Ticket.IgnoreTimes() // the job's end will be noticed late
	r.Ticket.Begin()       // the ticket then no longer needs the chain
	job.release(0)
}

// HoldJob lets the reservation outlast the request, for the background response with that id at b.
// Call it before the client learns the id, so that no cancellation can overtake it. b may be nil.
func (r *Reservation) HoldJob(b *backend.Backend, id string) {
	job := &backgroundJob{ticket: r.Ticket, use: r.use}
	if b != nil && b.Jobs.Hold(id, job.release) {
		r.job = job
	}
}

// HasJob reports whether a background response shares the reservation.
func (r *Reservation) HasJob() bool { return r.job != nil }

// EndJob undoes HoldJob, for a background response that has ended within its request.
func (r *Reservation) EndJob(b *backend.Backend, id string) {
	b.Jobs.End(id, 0)
	r.job = nil
}

// backgroundJob is the reservation of a background response. It has two holders, the request that
// made it and the backend's list of jobs, and ends when both have released it.
type backgroundJob struct {
	ticket   *ticket.Ticket
	use      waiting.RoomUse
	released atomic.Int32 // the number of holders that released it
}

// release releases one holder's share. outputTokens is the length of the whole response, 0 if it is
// unknown.
func (j *backgroundJob) release(outputTokens int64) {
	if outputTokens > 0 {
		j.ticket.ObserveOutput(outputTokens)
	}
	if j.released.Add(1) < 2 {
		return
	}
	j.use.Release(j.ticket.Close)
}
