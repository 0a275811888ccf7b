package retry

import (
	"bytes"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/state/cbr"
)

const (
	// saltRefusedTime is how long an engine gets no cache salt once it has refused one.
	saltRefusedTime = time.Hour
	// maxSaltRefusals bounds the refusals that a node remembers. The oldest goes first, and then costs one more refused attempt.
	maxSaltRefusals = 1 << 14
)

// saltRefusal names the requests that go without a salt. It has the tenant, since a client can word an engine's error, and must not
// take another tenant's salt away by that.
type saltRefusal struct{ backend, path, tenant string }

func saltRefusalOf(call *intake.Call, b *backend.Backend) saltRefusal {
	return saltRefusal{b.ID(), call.Client.Endpoint.Path, call.Caller.Name()}
}

// errSaltRefused stands in for an engine's refusal of a member that the client has not sent, where only the client can try again.
var errSaltRefused = apierror.Unavailable("no_backend", "The backend has refused the cache salt that the gateway added. Try again.")

// MaySendSalt reports whether b may get the cache salt that the gateway has added to the call.
func (h *History) MaySendSalt(call *intake.Call, b *backend.Backend) bool {
	if isSureToTakeSalt(call, b) {
		return true
	}
	at, refused := h.service.saltRefusals.Peek(saltRefusalOf(call, b))
	return (!refused || time.Since(at) >= saltRefusedTime) && !b.Dialect().RefusesCacheSalt(call.Client.Endpoint.Path) &&
		h.latest(func(f *failedAttempt) bool { return f.verdict == saltRefused && f.source == b }) == nil
}

// isSureToTakeSalt reports whether no error of b's can be about the gateway's salt.
func isSureToTakeSalt(call *intake.Call, b *backend.Backend) bool {
	return b.Dialect().TakesCacheSalt && call.Client.Endpoint.CBR != cbr.Other
}

// noteRefusedSalt reports whether the engine has refused the cache salt that the gateway has added, so that it gets none from then on.
func (d *decision) noteRefusedSalt() bool {
	b := d.Outcome.Source
	if b == nil || d.Outcome.Spent || !d.SentSalt || isSureToTakeSalt(d.call, b) || !d.Outcome.RefusesCacheSalt() {
		return false
	}
	d.failure.verdict = saltRefused
	if bytes.Count(d.call.Body.Data, []byte("cache_salt")) <= 1 { // else the error may only repeat the prompt's words
		d.past.service.saltRefusals.Add(saltRefusalOf(d.call, b), time.Now())
	}
	return true
}
