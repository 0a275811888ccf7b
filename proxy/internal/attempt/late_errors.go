package attempt

import (
	"bytes"
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/upstream"
)

// An engine may stand behind a proxy, which answers 502, 503 or 504 for two different things. One is a refusal that has cost
// nothing: the engine is down. The other is lost work: the engine has died under the request, or the proxy's time is up.
// The time before the error tells them apart.
const (
	// minWorkTime is after how long a 503 or 504 is no cheap refusal. A busy engine takes a moment even to refuse.
	minWorkTime = time.Second
	// minBreakTime is the same for a 502. It says that a connection has failed, and a closed port refuses at once.
	minBreakTime = 250 * time.Millisecond
)

// ParseEnvoyFailure returns what Envoy's own error text says of its connection to the engine: ConnectFailure if it has sent
// nothing, BrokenConnection if it has, and NoFailure for any other text.
func ParseEnvoyFailure(text []byte) backend.Failure {
	says := func(words string) bool { return bytes.Contains(text, []byte(words)) }
	switch {
	case !says("upstream connect error or disconnect/reset before headers"):
		return backend.NoFailure
	case says("connection failure"), says("connection timeout"), says("reset reason: overflow"):
		return backend.ConnectFailure
	}
	return backend.BrokenConnection
}

// FailedLate reports whether the attempt has ended in a 502, 503 or 504, or in such an error event, after its engine may
// have worked on it. An engine's known refusals don't count, such as those for a full queue.
func (o *Outcome) FailedLate() bool {
	switch status := o.Status(); {
	case o.Err != nil:
		return false
	case o.Cause == backend.Unavailable:
		return o.Took >= minWorkTime
	case o.Failure != backend.BadStatus, status < http.StatusBadGateway, status > http.StatusGatewayTimeout:
		return false
	}
	if said := ParseEnvoyFailure(o.errorText()); said != backend.NoFailure {
		return said == backend.BrokenConnection
	}
	return o.Took >= minWorkTime || o.Status() == http.StatusBadGateway && o.Took >= minBreakTime
}

// ProxyLostEngine reports whether a proxy's connection to the engine has broken under the request.
func (o *Outcome) ProxyLostEngine() bool {
	return o.FailedLate() && (o.Status() == http.StatusBadGateway || ParseEnvoyFailure(o.errorText()) == backend.BrokenConnection)
}

// CutAfter returns for how long an attempt has run that a proxy's time limit may have ended, and 0 for any other. Such a
// limit shows as a 504, or as a cut in an answer that has begun.
func (o *Outcome) CutAfter() time.Duration {
	a := o.Answer
	switch {
	case o.Status() == http.StatusGatewayTimeout && o.FailedLate():
		return o.Took
	case o.Err == ErrNoFirstOutput, a == nil, a.Failed, a.Aborted, a.Err == backend.ErrLost, a.Err == backend.ErrPaused, o.End() != Broken:
		return 0
	}
	return upstream.TimeAtBackend(o.RawBody)
}
