package proxy

import (
	"io"
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/backend"
)

// What Envoy writes when it answers in place of an engine.
var (
	// envoyDecisions say nothing about the engine: Envoy's limits, timeouts and filters.
	envoyDecisions = []string{
		"reset reason: overflow", "no healthy upstream", "upstream request timeout", "stream timeout",
		"upstream max stream duration reached", "drop overload", "local_rate_limited", "RBAC: access denied",
	}
	// envoyConnectFailures end the text of a connection that was never made.
	envoyConnectFailures = []string{"connection failure", "connection timeout"}
)

const (
	// envoyLostConnection begins the text of any failed connection.
	envoyLostConnection = "upstream connect error or disconnect/reset before headers"
	// serviceTimeHeader is what Envoy adds to an engine's answer. An engine may be behind an Envoy of its own.
	serviceTimeHeader = "X-Envoy-Upstream-Service-Time"
)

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
	text := string(body)
	says := func(words string) bool { return strings.Contains(text, words) }
	switch {
	case slices.ContainsFunc(envoyDecisions, says):
		return backend.NoFailure, true
	case !says(envoyLostConnection):
		return backend.NoFailure, false
	case slices.ContainsFunc(envoyConnectFailures, says):
		return backend.ConnectFailure, true
	}
	return backend.BrokenConnection, true
}
