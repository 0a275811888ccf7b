package backend

import (
	"net/http"

	"kvca/proxy/internal/dialect"
	"kvca/proxy/internal/upstream"
)

// LacksPath reports whether an answer of Do is a web server's 404 for an unknown path.
func LacksPath(resp *http.Response) bool {
	text, ok := upstream.ErrorText(resp)
	return ok && resp.StatusCode == http.StatusNotFound && dialect.SaysNoPath(text)
}

// LacksModel reports whether an answer of Do says that the engine has no such model.
func LacksModel(resp *http.Response, model string) bool {
	text, ok := upstream.ErrorText(resp)
	return ok && resp.StatusCode == http.StatusNotFound && dialect.SaysNoModel(text, model)
}

// CauseOf returns the cause of an error response of Do, and UnknownCause for any other response.
// It knows nothing of the backend: see Backend.ReadError.
func CauseOf(resp *http.Response) Cause {
	if resp.StatusCode < http.StatusBadRequest {
		return UnknownCause
	}
	text, _ := upstream.ErrorText(resp)
	return dialect.ParseCause(resp.StatusCode, text)
}

// ReadError is CauseOf for an answer of this backend. Where the engine has reported its own failure under
// a client's status, it also corrects resp.StatusCode, so that the gateway and the client may try again.
// Ranks that the engine says it lacks are dropped.
func (b *Backend) ReadError(resp *http.Response) (cause Cause) {
	if resp.StatusCode >= http.StatusBadRequest {
		text, _ := upstream.ErrorText(resp)
		resp.StatusCode, cause = b.Dialect().ReadError(resp.StatusCode, text)
		if cause == NoSuchRank {
			b.ReportRankRefusal(text)
		}
	}
	return cause
}

// ClassifyAnswer names the failure that an answer of Do is, by its status and its text: an engine
// that has a full queue, or finds fault with the request, is well.
func ClassifyAnswer(resp *http.Response) Failure {
	if CauseOf(resp) != UnknownCause {
		return NoFailure
	}
	return Classify(nil, resp.StatusCode)
}
