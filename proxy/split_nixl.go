package proxy

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http/httptrace"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/kvtransfer"
	"kvca/router"
	"kvca/state/cbr"
)

// transfer is a prompt whose blocks a vLLM prefill engine holds for one decode leg.
type transfer struct {
	outgoing                  // the decode leg, with the parameters
	id       string           // X-Request-Id of both legs
	prefill  *backend.Backend // holds the blocks
	group    router.Transfer  // of the engines that can fetch it
	deadline time.Time        // by which a decode engine must have the leg
	push     bool             // the prefill engine sends the blocks
	restarts uint64           // of the prefill engine, when it answered
	usage    usage            // as the prefill engine reported it
}

// fits reports whether a backend can still fetch the transfer. It may be called on nil.
func (t *transfer) fits(b *router.Backend) bool {
	role, group := b.Role()
	return t != nil && role != router.RolePrefill && group == t.group && time.Now().Before(t.deadline)
}

var errLeaseOver = errors.New("the legs took more than two thirds of --kv-lease: raise it together with the engines' kv_lease_duration")

// errTransferCut is a lost transfer at /v1/responses, where vLLM has no error event for it.
var errTransferCut = errors.New("the decode engine cut its stream before any output")

// sendInTurn sends vLLM's prefill leg, and then its decode leg.
//
// The lease begins when the prefill engine finishes, and nothing says how long its answer took to get
// here. So the deadline counts from now. The lease's last third is for the decode engine to take over.
func (s *splitter) sendInTurn(ctx context.Context, out outgoing) (o outcome, again bool) {
	x, path, unique := s.x, s.x.client.endpoint.path, rand.Text()
	x.routing.request.MaySplit = false
	t := &transfer{id: x.client.id + "-" + unique, deadline: time.Now().Add(x.cfg.KVLease * 2 / 3)}
	_, t.group = x.ticket.Backend.Role()
	body, err := kvtransfer.WithResponseID(path, out.body, unique)
	if err == nil {
		out.body, err = kvtransfer.PrefillBody(path, body)
	}
	if err != nil {
		return outcome{err: err}, true
	}

	l := s.newRankedLeg(x.ticket.Prefill, out, t.id)
	limited, cancel := context.WithDeadline(ctx, t.deadline)
	defer cancel()
	s.prefills++
	r := l.prefill(limited)
	s.notePrefill(l, &r)
	switch {
	case !time.Now().Before(t.deadline), ctx.Err() != nil:
		s.count(backend.TransferNIXL, splitLate, errLeaseOver)
		return outcome{err: errLeaseOver}, true
	case !r.ok:
		return r.outcome, s.recoverPrefill(&r.outcome)
	}

	params, err := kvtransfer.ReadParams(r.text)
	if err == nil {
		t.body, err = params.DecodeBody(body)
	}
	if err != nil {
		s.count(backend.TransferNIXL, splitNoParams, err)
		s.suspect = l.backend
		return outcome{err: err}, true
	}
	s.checkSideChannel(params.Host, l.backend)
	t.prefill, t.header, t.usage = l.backend, out.header, r.usage
	t.push = params.Push
	t.restarts, _ = l.backend.Liveness()
	return s.sendDecode(ctx, t)
}

// newRankedLeg is newLeg for the data-parallel rank that holds the prompt.
func (s *splitter) newRankedLeg(ticket *router.Ticket, out outgoing, id string) *leg {
	l := s.newLeg(ticket, out, id)
	if l.backend != nil {
		l.header = s.x.query.WithRank(l.header, l.backend, l.body)
	}
	return l
}

// recoverPrefill prepares the decision after a failed prefill leg: another prefill engine, or the
// decode engine alone. It returns false if the client is to get the failure.
func (s *splitter) recoverPrefill(o *outcome) (again bool) {
	x := s.x
	if o.blamesRequest() {
		s.count(backend.TransferNIXL, splitRejected, nil)
		// The other APIs may refuse the leg's limit of one token: a thinking budget must be below it.
		return x.client.endpoint.cbr != cbr.Chat && x.client.endpoint.cbr != cbr.Completions
	}
	s.count(backend.TransferNIXL, splitPrefillFailed, o.cause())
	// After a broken connection the request may break one more, and that is kept for the answer.
	tryAnother := (o.retryable() || o.failure == backend.BadStatus) && !o.brokeUnderRequest()
	x.routing.request.MaySplit = s.avoid(x.ticket.Prefill.Backend) && tryAnother && s.mayRetry(o, 1)
	return true
}

// sendDecode sends the decode leg. The transfer is spent afterwards, unless no connection was made.
func (s *splitter) sendDecode(ctx context.Context, t *transfer) (o outcome, again bool) {
	x := s.x
	x.ticket.Decision.Prefill = t.prefill.ID()
	ctx, stopWatch := s.watchPusher(ctx, t)
	defer stopWatch()
	ctx, stop := withDeliveryDeadline(ctx, t.deadline, x.routing.parsed.Stream)
	o = s.postDecode(ctx, s.newRankedLeg(x.ticket, t.outgoing, t.id))
	if stop(); context.Cause(ctx) == errLeaseOver {
		s.count(backend.TransferNIXL, splitLate, errLeaseOver)
		s.avoid(x.ticket.Backend)
		return o, true
	}
	o.cutMeansLostTransfer = x.client.endpoint.cbr == cbr.Responses && x.routing.parsed.Stream
	if o.resp != nil && !backend.IsIncompleteError(o.resp) {
		kvtransfer.Redact(o.resp)
	}
	if o.status()/100 == 2 && o.resp.Header.Get("Content-Encoding") == "" {
		x.awaitOutput(&o)
	}
	switch stopWatch(); {
	case context.Cause(ctx) == errPusherGone:
		o.close()
		s.count(backend.TransferNIXL, splitPrefillFailed, errPusherGone)
		return outcome{err: errPusherGone}, true
	case o.began():
		o.answer.prefillUsage = t.usage
		t.prefill.ReportTransfer(true)
		s.count(backend.TransferNIXL, splitOK, nil)
		return o, false
	case o.blamesRequest(): // the error may quote the parameters, so the plain request asks for another
		s.count(backend.TransferNIXL, splitRejected, nil)
		return o, true
	}
	s.count(backend.TransferNIXL, splitDecodeFailed, o.cause())
	switch {
	case o.failure == backend.ConnectFailure:
		s.unsent = t
	case errors.Is(o.err, backend.ErrStaleConnection):
		s.avoid(x.ticket.Backend)
		return o, true
	case o.err == errTransferCut, o.resp != nil && !o.retryable(): // the transfer may be all that failed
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
