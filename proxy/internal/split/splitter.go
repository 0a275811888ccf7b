package split

import (
	"context"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
	"kvca/router"
)

// maxLegs is how often engines may get each leg of a split request. A plain request in place of
// the decode leg counts as one.
const maxLegs = 2

// Splitter sends a request whose ticket names two engines, and says how to recover from the failures that only a pair has. It
// is for one model, and belongs to the request's goroutine.
type Splitter struct {
	service *Service
	client  context.Context
	request Request
	ticket  *router.Ticket // of the current attempt

	prefills, decodes int // legs so far

	unsent   *transfer        // NIXL: what no decode engine has received yet
	suspect  *backend.Backend // NIXL: the prefill engine whose transfer seems lost
	fallback *answer.Reader   // NIXL: to the plain request after that
	running  *prefillRun      // SGLang: the prefill leg beside the decode leg
}

// Begin begins the attempt with a ticket, and reports whether that attempt is a pair of legs: NewPair follows then. Otherwise the
// caller sends the request whole, and NoteWhole follows. A transfer that has expired meanwhile is not used.
func (s *Splitter) Begin(ticket *router.Ticket) (isPair bool) {
	s.ticket = ticket
	if !s.unsent.fits(ticket.Backend) {
		s.unsent = nil
	}
	return ticket.Prefill != nil || s.unsent != nil
}

// NewPair returns the attempt's pair of legs, by the protocol of the decode engine's kind of transfer. out is the request
// without its client's transfer fields.
func (s *Splitter) NewPair(kind router.Transfer, out attempt.Request) Pair {
	unsent := s.unsent
	s.unsent = nil
	if kind.Required && s.ticket.Prefill != nil {
		return &sglangPair{splitter: s, out: out}
	}
	return &nixlPair{splitter: s, out: out, transfer: unsent}
}

// NoteWhole takes the outcome of a request that was sent whole, after its first output or its failure.
func (s *Splitter) NoteWhole(o *attempt.Outcome) {
	s.countDecode(o)
	if s.suspect != nil && o.Status()/100 == 2 && o.Err == nil {
		s.fallback = o.Answer // for confirmLoss
	}
}

// countDecode counts a request for the answer, unless it reached no engine.
func (s *Splitter) countDecode(o *attempt.Outcome) {
	if o.Failure != backend.ConnectFailure {
		s.decodes++
	}
}

// Exhausted reports whether the request has had its retry.
func (s *Splitter) Exhausted() bool { return s.decodes >= maxLegs }

// hasPrefillLeft reports whether another prefill engine may get the request.
func (s *Splitter) hasPrefillLeft() bool { return s.prefills < min(maxLegs, s.request.Attempts) }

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
