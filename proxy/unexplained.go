package proxy

import (
	"net/http"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/turn"
	"kvca/router"
)

// A refusal without a known cause may be the fault of the request, of the engine, or of the rank and the id that the
// gateway has added. Its status and its words don't tell which, so further attempts do.

// suspect is what a further attempt is to test.
type suspect uint8

const (
	suspectRequest   suspect = iota // no attempt would do better
	suspectAdditions                // send the request bare, without a rank and an id
	suspectEngine                   // send it to another backend
)

// refusalState is what a request knows of its unexplained refusals.
type refusalState struct {
	bare bool // it is sent without a rank and an id of the gateway's
	// bareFor is the backend that has refused it with them, unless that has said why.
	bareFor *backend.Backend
	hadRank bool // in that attempt
	hasID   bool // the last attempt had an id of the gateway's
	// blamed is the backend against which the request's refusal counts; nil for none.
	blamed  *backend.Backend
	avoided bool // its kind avoids that backend since
	moved   bool // it has left a backend for such a refusal, which happens once
}

// kind names the requests that engines treat like this one.
func (r *routing) kind() backend.RequestKind {
	q := &r.request
	return backend.RequestKind{Model: q.Model, Path: r.client.endpoint.path, Stream: !q.Unstreamed, Tools: r.hasTools, Media: q.Media}
}

// findSuspect returns what a further attempt is to test after one that has ended without output. Call it once for each.
func (x *admission) findSuspect(o *attempt.Outcome) suspect {
	switch {
	case o.Cause == backend.NoSuchRank && x.namedRank():
		return suspectAdditions
	case !x.isUnexplained(o):
		return suspectRequest
	case x.routing.request.Work != router.WorkNone:
		return x.noteUnexplained(o)
	case o.EngineFailure() != backend.NoFailure: // counting tokens may move, but does not show how a backend serves
		return suspectEngine
	}
	return suspectRequest
}

// isUnexplained reports whether an engine has refused the request, and no other rule says what follows.
// At a path of the operator's, a request that has failed may have had an effect.
func (x *admission) isUnexplained(o *attempt.Outcome) bool {
	if o.End() != attempt.Refused || o.Err != nil || o.Source == nil || x.routing.request.Pin != nil || x.client.endpoint.custom {
		return false
	}
	if o.Retryable() || o.Status() == http.StatusUnauthorized || o.Status()/100 == 2 && (o.Answer == nil || !o.Answer.CanMove()) {
		return false
	}
	return o.Cause == backend.UnknownCause || o.Cause == backend.BadRequest
}

// longStreak is after how many refusals in a row a backend is tested although no other one is seen to serve.
const longStreak = 16

// noteUnexplained tells the pool of such a refusal, and returns its first suspect. An engine's own failure is not the
// request's, unless it fails again. A client's error is believed, unless the backend keeps refusing while others serve.
func (x *admission) noteUnexplained(o *attempt.Outcome) suspect {
	s, b, kind := &x.refusals, o.Source, x.routing.kind()
	ranked := x.namedRank()
	refusal := b.ReportRefusal(kind, !ranked && !s.hasID)
	others := x.othersNotRefusing(b)
	long := refusal.InARow >= longStreak
	othersServe := slices.ContainsFunc(others, func(other *backend.Backend) bool { return long || other.IsServing(refusal.Since) })
	switch {
	case s.blamed != nil && s.blamed != b:
		s.blamed.ExcuseRefusals(kind)
		return suspectRequest
	case len(others) == 0:
		b.ExcuseRefusals(kind)
	case s.blamed == nil && othersServe:
		s.blamed = b
		s.avoided = b.BlameRefusal(kind, x.routing.clientName())
	}
	doubted := othersServe && (refusal.InARow > 1 || !b.HasServed())
	suspectsID := s.hasID && (doubted || long || o.MentionsID())
	switch {
	case o.EngineFailure() != backend.NoFailure:
		return suspectEngine
	case s.moved:
		return suspectRequest
	case !s.bare && !refusal.AlsoBare && (ranked || suspectsID):
		return suspectAdditions
	case doubted:
		return suspectEngine
	}
	return suspectRequest
}

// othersNotRefusing lists the eligible backends of b's role, beside b, that have not refused the last request of this kind.
func (x *admission) othersNotRefusing(b *backend.Backend) (list []*backend.Backend) {
	r := &x.routing
	r.readFleet()
	for _, facts := range r.backends {
		other := x.p.pool.Of(facts)
		if other != nil && other != b && r.request.Eligibility(facts) == router.Eligible && turn.SameRole(facts, b.Facts()) && !other.Refuses(r.kind()) {
			list = append(list, other)
		}
	}
	return list
}

// excludeForSuspect makes the next attempt test its suspect. A bare request goes to the backend that has refused it. One that
// moves on passes over those that have refused the last request of its kind.
func (x *admission) excludeForSuspect() {
	r, s := &x.routing, &x.refusals
	if s.bareFor != nil && x.ticket.Prefill == nil && slices.Contains(r.backends, s.bareFor.Facts()) && r.request.Eligibility(s.bareFor.Facts()) == router.Eligible {
		for _, b := range r.backends {
			if b != s.bareFor.Facts() {
				r.request.Exclude(b, excludedNotRefuser)
			}
		}
	}
	if !s.moved {
		return
	}
	refusing := slices.DeleteFunc(slices.Clone(r.backends), func(facts *router.Backend) bool {
		b := r.models.pool.Of(facts)
		return b == nil || !b.Refuses(r.kind())
	})
	for _, b := range r.replaceable(refusing...) {
		r.request.Exclude(b, excludedRefusing)
	}
}

// namedRank reports whether the gateway has named a rank in the last attempt.
func (x *admission) namedRank() bool {
	_, named := x.ticket.Rank()
	if !named && x.ticket.Prefill != nil {
		_, named = x.ticket.Prefill.Rank()
	}
	return named
}

// sendBare has further attempts go without a rank and an id of the gateway's, because one with them was refused.
func (x *admission) sendBare(o *attempt.Outcome) {
	s := &x.refusals
	s.bare, s.hadRank = true, x.namedRank()
	if o.Cause != backend.NoSuchRank {
		s.bareFor = o.Source
	}
	x.routing.request.AnyRank = true
}

// noteServed tells the pool that b has begun the request's answer. If it has refused the request before, the gateway's
// addition was at fault.
func (x *admission) noteServed(b *backend.Backend) {
	b.ReportBegin()
	b.ReportServed(x.routing.kind())
	if leg := x.ticket.Prefill; leg != nil {
		if prefill := x.p.pool.Of(leg.Backend); prefill != nil {
			prefill.ReportServed(x.routing.kind())
		}
	}
	switch s := &x.refusals; {
	case s.bareFor != b:
	case s.hadRank:
		b.ReportRefusedRanks()
	default:
		b.ReportRefusedID()
	}
}
