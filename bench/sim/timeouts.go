package sim

import (
	"slices"
	"time"

	"kvca/router/place"
)

// Timeout is how long one kind of client waits for a first token.
type Timeout struct {
	// After is the time after which the client disconnects and retries, or 0 for never. A request
	// fails after MaxTries timeouts.
	After time.Duration
	// Named is the timeout that the client declares to the gateway, or 0 for none. A proxy in
	// between may make After shorter.
	Named time.Duration
}

// MaxTries is how often a client sends one request, about as often as Claude Code does.
const MaxTries = 10

// patient is the client of a run without Config.Timeouts.
var patient = Timeout{Named: 10 * time.Minute}

// Unsure is an SDK client inside a framework that may time out after two minutes, whatever timeout
// the SDK declares. A gateway queues it like a client that declares two minutes, so `kvca simulate
// --client-timeout 2m` simulates it.
var Unsure = Timeout{After: place.MinAutoTimeout, Named: place.MinAutoTimeout}

// TimeoutResult summarizes the requests of the clients with one Timeout.
type TimeoutResult struct {
	AfterS float64 `json:"after_s"`
	NamedS float64 `json:"named_s"`
	// Requests counts the ended requests, and Failed those without a complete response. GaveUp
	// counts client timeouts, and Held counts waits in session admission.
	Requests int `json:"requests"`
	Failed   int `json:"failed"`
	GaveUp   int `json:"gave_up"`
	Held     int `json:"held"`
	// AnswerS is the mean time from a request's first arrival to its end.
	AnswerS float64 `json:"answer_s"`
}

func (s *simulation) timeoutOf(j *job) Timeout {
	if len(s.cfg.Timeouts) == 0 {
		return patient
	}
	return s.cfg.Timeouts[j.session.number%uint64(len(s.cfg.Timeouts))]
}

// try sends a request, and schedules its client's timeout.
func (s *simulation) try(j *job) {
	j.sentAt = s.loop.now
	s.resend(j)
	if j.timeout.After == 0 {
		return
	}
	s.loop.after(j.timeout.After, func() { s.leave(j) })
}

// isInTransit reports whether the request is waiting for a message or a decision of the product,
// such as the choice of a backend, and is not in a queue.
func (s *simulation) isInTransit(j *job) bool {
	return s.cfg.isProduct() && j.node != none && !j.reserved && (j.waiter == nil || !j.waiter.Waits())
}

// leave handles a client's timeout: it cancels a request that has no first token yet, and resends
// it.
func (s *simulation) leave(j *job) {
	if j.begun || j.failed {
		return
	}
	if s.isInTransit(j) {
		s.loop.after(hop, func() { s.leave(j) })
		return
	}
	j.place.NoteClientLeft()
	s.withdraw(j)
	j.gaveUp++
	if j.gaveUp == MaxTries {
		s.fail(j)
		return
	}
	s.try(j)
}

// countTimeout adds a request that has ended to the figures of its kind of client.
func (f *figures) countTimeout(j *job) {
	kinds := f.sim.cfg.Timeouts
	if len(kinds) == 0 {
		return
	}
	if f.timeouts == nil {
		f.timeouts = make([]TimeoutResult, len(kinds))
	}
	r := &f.timeouts[slices.Index(kinds, j.timeout)]
	r.Requests++
	r.GaveUp += j.gaveUp
	r.Held += j.holds
	if j.failed {
		r.Failed++
	}
	r.AnswerS += ((f.sim.loop.now - j.arrived).Seconds() - r.AnswerS) / float64(r.Requests)
}

// timeoutResults has each Timeout once, in the order of Config.Timeouts.
func (f *figures) timeoutResults() (results []TimeoutResult) {
	for i, r := range f.timeouts {
		if r.Requests > 0 {
			r.AfterS, r.NamedS = f.sim.cfg.Timeouts[i].After.Seconds(), f.sim.cfg.Timeouts[i].Named.Seconds()
			results = append(results, r)
		}
	}
	return results
}
