package feedback

import (
	"net/http"

	"kvca/proxy/internal/answer"
)

// NoteJobStatus passes on what an answer that has ended shows of a background response.
func (f *Reporter) NoteJobStatus(a *answer.Scanner) {
	if !f.Grant.HasJob() && !f.Call.Client.Endpoint.HasResponseID {
		return
	}
	b := f.Call.Env.Pool.Of(f.Grant.Ticket.Backend)
	id, below := f.Call.Client.ResponsePath()
	switch status := a.ResponseStatus(); {
	case b == nil:
	case f.Grant.HasJob() && status != answer.Running:
		f.Grant.EndJob(b, a.ResponseID)
	case status == answer.Running:
		b.RenewJob(id)
	case status == answer.Completed:
		b.EndJob(id, a.ReportedOutputTokens())
	case status == answer.Aborted, below == "" && showsDeletion(f.Call.Client.Request.Method, f.Call.Record.Status):
		b.EndJob(id, 0)
	}
}

// showsDeletion reports whether the engine has deleted a stored response, or does not know it.
func showsDeletion(method string, status int) bool {
	return status == http.StatusNotFound && method == http.MethodGet || status/100 == 2 && method == http.MethodDelete
}
