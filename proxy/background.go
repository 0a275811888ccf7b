package proxy

import (
	"net/http"
	"strings"
	"sync/atomic"

	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/turn"
	"kvca/router"
)

// backgroundJob is the reservation of a background response. It has two holders, the request that made
// it and the backend's list of jobs, and ends when both have let go.
type backgroundJob struct {
	ticket   *router.Ticket
	turn     turn.Turn
	released atomic.Int32 // by how many holders
}

// release lets go for one holder. outputTokens is the length of the whole answer, 0 if it is unknown.
func (j *backgroundJob) release(outputTokens int64) {
	if outputTokens > 0 {
		j.ticket.ObserveOutput(outputTokens)
	}
	if j.released.Add(1) < 2 {
		return
	}
	j.turn.Release(j.ticket.Close)
}

// holdJob lets the reservation outlast the request. It runs before the client learns the id, so no
// cancellation can overtake it.
func (x *admission) holdJob(id string) {
	job := &backgroundJob{ticket: x.ticket, turn: x.turn}
	if b := x.p.pool.Of(x.ticket.Backend); b != nil && b.HoldJob(id, job.release) {
		x.job = job
	}
}

// leaveJob ends the request's part in a job that may still run.
func (x *admission) leaveJob() {
	x.ticket.IgnoreTimes() // the job's end will be noticed late
	x.ticket.Begin()       // the ticket then needs the chain no longer
	x.job.release(0)
}

// noteJobStatus passes on what an answer that has ended shows of a background response.
func (x *admission) noteJobStatus(a *answer.Scanner) {
	if x.job == nil && !x.client.endpoint.hasResponseID {
		return
	}
	b := x.p.pool.Of(x.ticket.Backend)
	id, below := x.client.responsePath()
	switch status := a.ResponseStatus(); {
	case b == nil:
	case x.job != nil && status != answer.Running:
		b.EndJob(a.ResponseID, 0)
		x.job = nil
	case status == answer.Running:
		b.RenewJob(id)
	case status == answer.Completed:
		b.EndJob(id, a.ReportedOutputTokens())
	case status == answer.Aborted, below == "" && x.client.showsDeletion():
		b.EndJob(id, 0)
	}
}

// responsePath splits the path of a stored response into its id and what follows. Both are empty for
// other endpoints.
func (c *client) responsePath() (id, below string) {
	if c.endpoint.hasResponseID {
		id, below, _ = strings.Cut(c.r.URL.Path[len(responsesPrefix):], "/")
	}
	return id, below
}

// showsDeletion reports whether the engine has deleted a stored response, or does not know it.
func (c *client) showsDeletion() bool {
	return c.status == http.StatusNotFound && c.r.Method == http.MethodGet || c.status/100 == 2 && c.r.Method == http.MethodDelete
}
