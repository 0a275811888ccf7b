package split

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http/httptrace"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/rank"
	"kvca/proxy/kvtransfer"
	"kvca/router"
	"kvca/state/cbr"
)

// transfer is a prompt whose blocks a vLLM prefill engine holds for one decode leg.
type transfer struct {
	attempt.Request                  // the decode leg, with the parameters
	id              string           // X-Request-Id of both legs
	prefill         *backend.Backend // holds the blocks
	group           router.Transfer  // of the engines that can fetch it
	deadline        time.Time        // by which a decode engine must have the leg
	push            bool             // the prefill engine sends the blocks
	restarts        uint64           // of the prefill engine, when it answered
	usage           answer.Usage     // as the prefill engine reported it
}

// fits reports whether a backend can still fetch the transfer. It may be called on nil.
func (t *transfer) fits(b *router.Backend) bool {
	role, group := b.Role()
	return t != nil && role != router.RolePrefill && group == t.group && time.Now().Before(t.deadline)
}

var errLeaseOver = errors.New("the legs took more than two thirds of --kv-lease: raise it together with the engines' kv_lease_duration")

// sendInTurn sends vLLM's prefill leg, and then its decode leg.
//
// The lease begins when the prefill engine finishes, and nothing says how long its answer took to get
// here. So the deadline counts from now. The lease's last third is for the decode engine to take over.
func (s *Splitter) sendInTurn(ctx context.Context, out attempt.Request) (o attempt.Outcome, again bool) {
	path, unique := s.request.Path, rand.Text()
	s.request.Routing.MaySplit = false
	t := &transfer{id: s.request.ID + "-" + unique, deadline: time.Now().Add(s.request.Lease * 2 / 3)}
	_, t.group = s.host.Ticket().Backend.Role()
	body, err := kvtransfer.WithResponseID(path, out.Body, unique)
	if err == nil {
		out.Body, err = kvtransfer.PrefillBody(path, body)
	}
	if err != nil {
		return attempt.Outcome{Err: err}, true
	}

	l := s.newRankedLeg(s.host.Ticket().Prefill, out, t.id)
	out.Body = nil // the decode leg's body takes its share of the body budget
	limited, cancel := context.WithDeadline(ctx, t.deadline)
	defer cancel()
	s.prefills++
	r := l.prefill(limited)
	s.notePrefill(l, &r)
	switch {
	case !time.Now().Before(t.deadline), ctx.Err() != nil:
		s.count(backend.TransferNIXL, splitLate, errLeaseOver)
		return attempt.Outcome{Err: errLeaseOver}, true
	case s.host.Aborted():
		return attempt.Outcome{Err: context.Canceled}, true
	case !r.ok:
		return r.Outcome, s.recoverPrefill(&r.Outcome)
	}

	params, err := kvtransfer.ReadParams(r.text)
	if err == nil {
		t.Body, err = params.DecodeBody(body)
	}
	if err != nil {
		s.count(backend.TransferNIXL, splitNoParams, err)
		s.suspect = l.backend
		return attempt.Outcome{Err: err}, true
	}
	s.checkSideChannel(params.Host, l.backend)
	t.prefill, t.Header, t.usage = l.backend, out.Header, r.usage
	t.push = params.Push
	t.restarts, _ = l.backend.Liveness()
	return s.sendDecode(ctx, t)
}

// newRankedLeg is newLeg for the data-parallel rank that holds the prompt.
func (s *Splitter) newRankedLeg(ticket *router.Ticket, out attempt.Request, id string) *leg {
	l := s.newLeg(ticket, out, id)
	if l.backend != nil {
		s.request.Query.SetBackend(l.backend)
		l.Request = s.rankAttempt(ticket, l.backend).Name(l.Request)
	}
	return l
}

func (s *Splitter) rankAttempt(ticket *router.Ticket, b *backend.Backend) rank.Attempt {
	return rank.Attempt{Ticket: ticket, Backend: b, Routing: s.request.Routing, Path: s.request.Path}
}

// recoverPrefill prepares the decision after a failed prefill leg: another prefill engine, or the
// decode engine alone. It returns false if the client is to get the failure.
func (s *Splitter) recoverPrefill(o *attempt.Outcome) (again bool) {
	if o.BlamesRequest() {
		s.count(backend.TransferNIXL, splitRejected, nil)
		// The other APIs may refuse the leg's limit of one token: a thinking budget must be below it.
		return cbr.EndpointOf(s.request.Path) != cbr.Chat && cbr.EndpointOf(s.request.Path) != cbr.Completions
	}
	s.count(backend.TransferNIXL, splitPrefillFailed, o.Why())
	// After a broken connection the request may break one more, and that is kept for the answer.
	tryAnother := (o.Retryable() || o.Failure == backend.BadStatus) && !o.BrokeUnderRequest()
	s.request.Routing.MaySplit = s.host.Exclude(s.host.Ticket().Prefill.Backend) && tryAnother && s.mayRetry(o, 1)
	return true
}

// sendDecode sends the decode leg. The transfer is spent afterwards, unless no connection was made.
func (s *Splitter) sendDecode(ctx context.Context, t *transfer) (o attempt.Outcome, again bool) {
	s.host.Ticket().Decision.Prefill = t.prefill.ID()
	ctx, stopWatch := s.watchPusher(ctx, t)
	defer stopWatch()
	ctx, stop := withDeliveryDeadline(ctx, t.deadline, s.request.Stream)
	o = s.postDecode(ctx, s.newRankedLeg(s.host.Ticket(), t.Request, t.id))
	if stop(); context.Cause(ctx) == errLeaseOver {
		s.count(backend.TransferNIXL, splitLate, errLeaseOver)
		s.host.Exclude(s.host.Ticket().Backend)
		return o, true
	}
	o.CutMeansLostTransfer = cbr.EndpointOf(s.request.Path) == cbr.Responses && s.request.Stream
	if o.Response != nil && !backend.IsIncompleteError(o.Response) {
		kvtransfer.Redact(o.Response)
	}
	if o.Status()/100 == 2 && o.Response.Header.Get("Content-Encoding") == "" {
		s.host.AwaitOutput(&o)
	}
	switch stopWatch(); {
	case context.Cause(ctx) == errPusherGone:
		o.Close()
		s.count(backend.TransferNIXL, splitPrefillFailed, errPusherGone)
		return attempt.Outcome{Err: errPusherGone}, true
	case o.Began():
		o.Answer.PrefillUsage = t.usage
		t.prefill.ReportTransfer(true)
		s.count(backend.TransferNIXL, splitOK, nil)
		return o, false
	case o.BlamesRequest(): // the error may quote the parameters, so the plain request asks for another
		s.count(backend.TransferNIXL, splitRejected, nil)
		return o, true
	}
	s.count(backend.TransferNIXL, splitDecodeFailed, o.Why())
	switch {
	case o.Failure == backend.ConnectFailure:
		s.unsent = t
	case errors.Is(o.Err, backend.ErrStaleConnection):
		s.host.Exclude(s.host.Ticket().Backend)
		return o, true
	case o.Err == attempt.ErrTransferCut, o.Response != nil && !o.Retryable(): // the transfer may be all that failed
		s.suspect = t.prefill
		return o, true
	}
	return o, false
}

// withDeliveryDeadline returns a context that ends with errLeaseOver unless the engine has the request
// by the deadline. A stream's headers prove that. Other answers have theirs at the end, so a written
// request must do. Call stop once the headers have come.
func withDeliveryDeadline(parent context.Context, deadline time.Time, stream bool) (ctx context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(parent)
	timer := time.AfterFunc(time.Until(deadline), func() { cancel(errLeaseOver) })
	stop = func() {
		if timer.Stop() && !time.Now().Before(deadline) { // the process was paused, and its timers too
			cancel(errLeaseOver)
		}
	}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		// The transport takes another connection if it could write nothing to the first.
		GetConn: func(string) { timer.Reset(time.Until(deadline)) },
		WroteRequest: func(info httptrace.WroteRequestInfo) {
			if !stream && info.Err == nil {
				stop()
			}
		},
	}), stop
}
