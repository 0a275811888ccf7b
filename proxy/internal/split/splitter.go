package split

import (
	"context"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
)

// maxLegs is how often engines may get each leg of a split request. A plain request in place of
// the decode leg counts as one.
const maxLegs = 2

// Splitter sends a request whose ticket names two engines, and recovers from the failures that only
// a pair has. All others are its host's. It is for one model, and belongs to the request's goroutine.
type Splitter struct {
	service *Service
	host    Host
	request Request

	prefills, decodes int // legs so far

	unsent   *transfer        // NIXL: what no decode engine has received yet
	suspect  *backend.Backend // NIXL: the prefill engine whose transfer seems lost
	fallback *answer.Reader   // NIXL: to the plain request after that
	running  *prefillRun      // SGLang: the prefill leg beside the decode leg
}

// Send makes the attempt that the ticket asks for, at a request that is or was split. again says that the splitter has
// dealt with the failure, and that the request is to be routed anew. A transfer that expires meanwhile is not used.
func (s *Splitter) Send(ctx context.Context) (o attempt.Outcome, again bool) {
	unsent := s.unsent
	s.unsent = nil
	if s.host.Ticket().Prefill == nil && !unsent.fits(s.host.Ticket().Backend) {
		o = s.host.SendWhole(ctx)
		s.countDecode(&o)
		s.noteFallback(&o)
		return o, false
	}
	_, transfer := s.host.Ticket().Backend.Role()
	out, release, err := s.host.GuardedRequest()
	defer release()
	if err != nil || transfer.Group == "" { // the latter if its role has just changed
		s.request.Routing.MaySplit = false
		return attempt.Outcome{Err: err}, !transfer.Required
	}
	s.host.CountAttempt()
	switch {
	case transfer.Required && s.host.Ticket().Prefill != nil:
		return s.sendBoth(ctx, out)
	case unsent != nil:
		return s.sendDecode(ctx, unsent)
	}
	return s.sendInTurn(ctx, out)
}

// countDecode counts a request for the answer, unless it reached no engine.
func (s *Splitter) countDecode(o *attempt.Outcome) {
	if o.Failure != backend.ConnectFailure {
		s.decodes++
	}
}

// Exhausted reports whether the request has had its retry. It may be called on nil.
func (s *Splitter) Exhausted() bool { return s != nil && s.decodes >= maxLegs }

// mayRetry takes a retry of so many legs from the budget, if the request has one left.
func (s *Splitter) mayRetry(failed *attempt.Outcome, legs int) bool {
	allowed := s.prefills < min(maxLegs, s.request.Attempts)
	for ; allowed && legs > 0; legs-- {
		allowed = s.host.SpendRetry(failed, s.prefills)
	}
	return allowed
}

// prefillGrace is how long a prefill leg may go on after the client's answer. SGLang's ends with the
// transfer, so only a very short answer overtakes it.
const prefillGrace = time.Second

// Close reports a lost transfer, and waits for a prefill leg that still runs. It may be called on nil.
func (s *Splitter) Close() {
	if s != nil && s.fallback != nil {
		s.confirmLoss()
	}
	if s != nil && s.running != nil {
		s.endPrefill(prefillGrace)
	}
}
