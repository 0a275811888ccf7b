package proxy

import (
	"net/http"

	"kvca/proxy/internal/answer"
)

// noteJobStatus passes on what an answer that has ended shows of a background response.
func (f *reporter) noteJobStatus(a *answer.Scanner) {
	if !f.grant.hasJob() && !f.call.client.endpoint.hasResponseID {
		return
	}
	b := f.call.env.Pool.Of(f.grant.ticket.Backend)
	id, below := f.call.client.responsePath()
	switch status := a.ResponseStatus(); {
	case b == nil:
	case f.grant.hasJob() && status != answer.Running:
		f.grant.endJob(b, a.ResponseID)
	case status == answer.Running:
		b.RenewJob(id)
	case status == answer.Completed:
		b.EndJob(id, a.ReportedOutputTokens())
	case status == answer.Aborted, below == "" && showsDeletion(f.call.client.r.Method, f.call.record.Status):
		b.EndJob(id, 0)
	}
}

// showsDeletion reports whether the engine has deleted a stored response, or does not know it.
func showsDeletion(method string, status int) bool {
	return status == http.StatusNotFound && method == http.MethodGet || status/100 == 2 && method == http.MethodDelete
}
