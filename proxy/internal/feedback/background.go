package feedback

import (
	"net/http"

	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/prompt"
	"kvca/state/chain"
)

// NoteJobStatus passes on what an answer that has ended shows of a background response.
func (f *Reporter) NoteJobStatus(a *answer.Scanner) {
	if !f.Reservation.HasJob() && !f.Call.Client.Endpoint.HasResponseID {
		return
	}
	b := f.Call.Env.Pool.Of(f.Reservation.Ticket.Backend)
	id, below := f.Call.Client.ResponsePath()
	switch status := a.ResponseStatus(); {
	case b == nil:
	case f.Reservation.HasJob() && status != answer.Running:
		f.Reservation.EndJob(b, a.ResponseID)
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

// noteUncountedJob tells all nodes of a background response whose request has ended before any output.
func (f *Reporter) noteUncountedJob(a *answer.Scanner) {
	if f.Prompt.Parsed.Background && a.ResponseStatus() == answer.Running && !(a.Events && a.HadOutput()) {
		f.Call.Env.Router.PutNote(jobNote(f.Call.Config.Key, "uncounted", a.ResponseID), f.Reservation.Ticket.Backend)
	}
}

// recordJobOutput counts the output of such a response for the first request that reads its end.
func (f *Reporter) recordJobOutput(a *answer.Scanner) {
	id, _ := f.Call.Client.ResponsePath()
	if id == "" || a.ReportedOutputTokens() == 0 || a.ResponseStatus() == answer.Running {
		return
	}
	notes, key := f.Call.Env.Router, f.Call.Config.Key
	_, wasUncounted := notes.FindNote(jobNote(key, "uncounted", id))
	if _, counted := notes.FindNote(jobNote(key, "counted", id)); wasUncounted && !counted {
		notes.PutNote(jobNote(key, "counted", id), f.Reservation.Ticket.Backend)
		f.Call.Record.OutputTokens = a.ReportedOutputTokens()
	}
}

func jobNote(key chain.Key, state, id string) uint64 {
	return uint64(prompt.ResponseKey(key, state+" "+id))
}
