package proxy

import (
	"io"
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
)

// envoyDecisions are what Envoy writes when its own limits, timeouts and filters end a request. They say nothing about the engine.
var envoyDecisions = []string{
	"reset reason: overflow", "no healthy upstream", "upstream request timeout", "stream timeout",
	"upstream max stream duration reached", "drop overload", "local_rate_limited", "RBAC: access denied",
}

// serviceTimeHeader is what Envoy adds to an engine's answer. An engine may be behind an Envoy of its own.
const serviceTimeHeader = "X-Envoy-Upstream-Service-Time"

// dataPlanesAnswer reports whether the data plane has made a response itself, and which failure of the engine
// that shows, if any. The body must be that of backend.Delegated.SetBody, and stays unread.
func dataPlanesAnswer(resp *http.Response) (failure backend.Failure, own bool) {
	copied := backend.CopyError(resp)
	if copied == nil || resp.Header[serviceTimeHeader] != nil {
		return backend.NoFailure, false
	}
	if resp.Header["X-Envoy-Ratelimited"] != nil {
		return backend.NoFailure, true
	}
	if resp.Header.Get("Content-Type") != "text/plain" {
		return backend.NoFailure, false
	}
	body, _ := io.ReadAll(copied.Body) // from memory; a part of the text suffices
	if slices.ContainsFunc(envoyDecisions, func(words string) bool { return strings.Contains(string(body), words) }) {
		return backend.NoFailure, true
	}
	failure = attempt.ParseEnvoyFailure(body)
	return failure, failure != backend.NoFailure
}
