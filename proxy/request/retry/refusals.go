package retry

import (
	"net/http"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/waiting"
	"kvca/router/query"
	"kvca/state/cbr"
)

// suspect is what a further attempt is to test.
//
// A rejection without a known cause may be the fault of the request, of the engine, or of the rank
// and the id that the gateway has added. Its status and its message don't say which, so further
// attempts find out.
type suspect uint8

const (
	suspectRequest   suspect = iota // no attempt would do better
	suspectAdditions                // send the request without a rank and an id
	suspectEngine                   // send it to another backend
)

// LongStreak is the number of consecutive rejections after which a backend is tested, even if no
// other backend is known to serve such requests.
const LongStreak = 16

// IsUnexplained reports whether an engine has rejected the prompt, and no other rule says what
// follows. At a path that the operator has configured, a request that has failed may have had an
// effect.
func IsUnexplained(p *prompt.Prompt, o *attempt.Outcome) bool {
	if o.End() != attempt.Refused || o.Err != nil || o.Source == nil || p.Request.Pin != nil || p.Call.Client.Endpoint.Custom {
		return false
	}
	if o.Retryable() || o.Status() == http.StatusUnauthorized || o.Status()/100 == 2 && (o.Answer == nil || !o.Answer.CanMove()) {
		return false
	}
	return o.Cause == dialect.UnknownCause || o.Cause == dialect.BadRequest
}

// findSuspect returns what a further attempt is to test. It reports the rejection to the pool, so
// call it once.
func (d *decision) findSuspect() suspect {
	switch o := d.Outcome; {
	case o.Cause == dialect.NoSuchRank && d.HadRank:
		return suspectAdditions
	case !IsUnexplained(d.Prompt, o):
		return suspectRequest
	case d.Prompt.Request.Work != query.WorkNone:
		return d.noteUnexplained()
	// Token counting may be retried elsewhere, but does not show how a backend serves.
	case o.EngineFailure() != upstream.NoFailure:
		return suspectEngine
	}
	return suspectRequest
}

// noteUnexplained reports an unexplained rejection to the pool, and returns its first suspect.
//
// The first switch keeps the pool's count. A backend is blamed once for a request, and only while
// others serve such requests. It is excused if a second backend rejects the request too, or if no
// other one is left that might serve it.
//
// The second switch chooses the test. An engine's own failure, such as a 500, is tried at another
// backend. A 4xx is believed unless it is suspicious: other backends serve, while this backend
// rejects again or has never served. The gateway's additions are tested before the engine, and a
// rank always is, unless the backend has recently rejected a request without additions too.
func (d *decision) noteUnexplained() suspect {
	o, kind := d.Outcome, d.Prompt.Kind()
	b := o.Source
	blamed := d.past.latest(func(f *failedAttempt) bool { return f.blamed })
	refusal := b.Refusals.Report(kind, !d.HadRank && !d.HadID)
	others := d.othersNotRefusing(b)
	long := refusal.InARow >= LongStreak
	othersServe := slices.ContainsFunc(others, func(other *backend.Backend) bool { return long || other.Refusals.IsServing(refusal.Since) })
	switch {
	case blamed != nil && blamed.source != b:
		blamed.source.Refusals.Excuse(kind)
		return suspectRequest
	case len(others) == 0:
		b.Refusals.Excuse(kind)
	case blamed == nil && othersServe:
		d.failure.blamed = true
		d.failure.causedAvoidance = b.Refusals.Blame(kind, d.call.ClientName())
	}
	suspicious := othersServe && (refusal.InARow > 1 || !b.HasServed())
	suspectsID := d.HadID && (suspicious || long || o.MentionsID())
	switch {
	case o.EngineFailure() != upstream.NoFailure:
		return suspectEngine
	case d.past.HasMovedOn():
		return suspectRequest
	case d.deniesOwnModel():
		return suspectEngine
	case !d.past.SendsBare() && !refusal.AlsoBare && (d.HadRank || suspectsID):
		return suspectAdditions
	case suspicious:
		return suspectEngine
	}
	return suspectRequest
}

// deniesOwnModel reports whether an engine has returned 404 to a chat or completion, which refers
// to nothing that could be missing but its model. mlx-lm does so for any exception before the first
// token.
func (d *decision) deniesOwnModel() bool {
	api := d.call.Client.Endpoint.CBR
	return d.Outcome.Status() == http.StatusNotFound && (api == cbr.Chat || api == cbr.Completions)
}

// othersNotRefusing lists the eligible backends of b's role, other than b, that have not rejected
// the last request of this kind.
func (d *decision) othersNotRefusing(b *backend.Backend) (list []*backend.Backend) {
	d.fleet.ReadFleet()
	for _, facts := range d.fleet.Backends {
		other := d.call.Env.Pool.Of(facts)
		if other != nil && other != b && d.fleet.isEligible(facts) && waiting.SameRole(facts, b.Facts()) && !other.Refusals.Refuses(d.Prompt.Kind()) {
			list = append(list, other)
		}
	}
	return list
}

// NoteFinalRefusal reports to the pool an unexplained rejection that a data plane has passed to the
// client. No further attempt can show what caused the rejection, so an engine that keeps rejecting
// requests with a rank loses its ranks.
func (h *History) NoteFinalRefusal(r Result) {
	if !IsUnexplained(r.Prompt, r.Outcome) {
		return
	}
	d, b := h.addFailure(r), r.Outcome.Source
	repeated := b.Refusals.Refuses(r.Prompt.Kind())
	d.noteUnexplained()
	if r.HadRank && repeated && (!b.HasServed() || d.failure.causedAvoidance) {
		b.ReportRefusedRanks()
	}
}

// errFieldRejected replaces an engine's rejection of a field that the client has not sent, where
// only the client can try again.
var errFieldRejected = apierror.Unavailable("no_backend", "The backend has rejected a field that the gateway added. Try again.")

// rejectsAddedField reports whether the engine rejects a field that the gateway has added, so that
// further attempts go without it. The attempt's error only raises the suspicion: see
// backend.FieldSupport.Test.
func (d *decision) rejectsAddedField() bool {
	o, request := d.Outcome, d.call.Client.Request
	if o.Source == nil || o.Spent {
		return false
	}
	return slices.ContainsFunc(d.AddedFields[:], func(field string) bool {
		return field != "" && o.BlamesField(field) && o.Source.Fields.Test(request.Context(), field, d.call.Client.Endpoint.Path, d.Prompt.Parsed.Model)
	})
}
