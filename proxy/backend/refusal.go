package backend

import (
	"net/http"

	"kvca/proxy/internal/dialect"
)

// maxRefusalBytes is how much of an error's body is read to find its cause.
const maxRefusalBytes = 4 << 10

// LacksPath reports whether an answer of Do is a web server's 404 for an unknown path.
func LacksPath(resp *http.Response) bool {
	text, ok := errorText(resp)
	return ok && resp.StatusCode == http.StatusNotFound && dialect.SaysNoPath(text)
}

// LacksModel reports whether an answer of Do says that the engine has no such model.
func LacksModel(resp *http.Response, model string) bool {
	text, ok := errorText(resp)
	return ok && resp.StatusCode == http.StatusNotFound && dialect.SaysNoModel(text, model)
}

// CauseOf returns the cause of an error response of Do, and UnknownCause for any other response.
func CauseOf(resp *http.Response) Cause {
	if resp.StatusCode < http.StatusBadRequest {
		return UnknownCause
	}
	text, _ := errorText(resp)
	return dialect.ParseCause(resp.StatusCode, text)
}
