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
func CauseOf(resp *http.Response) Cause {
	if resp.StatusCode < http.StatusBadRequest {
		return UnknownCause
	}
	text, _ := upstream.ErrorText(resp)
	return dialect.ParseCause(resp.StatusCode, text)
}

// ClassifyAnswer names the failure that an answer of Do is, by its status and its text: an engine
// that has a full queue, or finds fault with the request, is well.
func ClassifyAnswer(resp *http.Response) Failure {
	if CauseOf(resp) != UnknownCause {
		return NoFailure
	}
	return Classify(nil, resp.StatusCode)
}
