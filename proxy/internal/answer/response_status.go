package answer

// ResponseStatus is how far an engine is with a response of /v1/responses.
type ResponseStatus uint8

// The states of a response.
const (
	// NoStatus says that the answer is no response, or that Scanner.WantsStatus was not set.
	NoStatus ResponseStatus = iota
	// Running is queued or in progress.
	Running
	// Completed has its whole answer, or as much as its limit allows.
	Completed
	// Aborted has failed or was cancelled.
	Aborted
)

// ResponseStatus returns what the answer has shown so far. A stream shows a running response until
// its last event.
func (w *Scanner) ResponseStatus() ResponseStatus {
	switch {
	case !w.Success || w.compressed:
		return NoStatus
	case !w.Events:
		return statusByName[string(w.body.status.text())]
	case w.Failed:
		return Aborted
	case w.sawLast, w.complete && (w.ending || w.knownEvents):
		return Completed
	}
	return Running
}

var statusByName = map[string]ResponseStatus{
	"queued": Running, "in_progress": Running,
	"completed": Completed, "incomplete": Completed,
	"failed": Aborted, "cancelled": Aborted,
}

// ReportedOutputTokens is the engine's count of what it has generated, 0 if it gave none. Unlike an
// estimate, it also holds for a stream that was resumed halfway.
func (w *Scanner) ReportedOutputTokens() int64 {
	u, _ := w.Usage()
	return u.Completion
}
