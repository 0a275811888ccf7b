package split

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http/httptrace"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/kvtransfer"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/rank"
	"kvca/router/fleet"
	"kvca/router/ticket"
	"kvca/state/cbr"
)

// transfer is a prompt whose blocks a vLLM prefill engine holds for one decode request.
type transfer struct {
	attempt.Request                  // the decode request, with the parameters
	id              string           // the X-Request-Id of the decode request, "" for none
	prefill         *backend.Backend // holds the blocks
	group           fleet.Transfer   // the group of engines that can fetch it
	deadline        time.Time        // a decode engine must have the request by then
	push            bool             // the prefill engine sends the blocks
	mayReadLate     bool             // see kvtransfer.Params
	generation      uint64           // the prefill engine's cache generation at the time
	usage           answer.Usage     // as the prefill engine reported it
}

// fits reports whether a backend can still fetch the transfer. It may be called on nil.
func (t *transfer) fits(b *fleet.Backend) bool {
	role, group := b.Role()
	return t != nil && role != fleet.RolePrefill && group == t.group && time.Now().Before(t.deadline)
}

var errLeaseOver = errors.New("the prefill and the transfer took more than two thirds of --kv-lease: raise it together with the engines' kv_lease_duration")

var errRoutedExperts = errors.New("the engines return routed experts, which disaggregated prefill would lose")

// vllmPair is the two subrequests of one attempt, of which the decode request follows the prefill
// request. The caller calls Prefill, Decode, PrepareAnswer, Finish and Close, in this order. The
// splitter's ticket is the router's reservation of both engines.
type vllmPair struct {
	splitter *Splitter
	out      attempt.Request
	transfer *transfer // an earlier attempt's, or made by Prefill

	prefill *subrequest // nil unless this attempt sent one
	result  prefillResult
	badBody error // why no prefill request can be built

	connector  kvtransfer.Connector // set with the prefill request
	noEngineID error                // why Mooncake has no prefill request

	decoding  context.Context // of the decode request
	isLate    bool            // the lease ended before the decode request arrived
	stopWatch func()          // nil before the decode request
}

// Prefill does nothing if an earlier attempt has left a transfer.
//
// The lease begins when the prefill engine finishes, and it is unknown how long its response took
// to get here. So the deadline counts from this call. The lease's last third is for the decode
// engine to take over.
func (p *vllmPair) Prefill(ctx context.Context) {
	if p.transfer != nil {
		return
	}
	s, unique := p.splitter, rand.Text()
	p.transfer = &transfer{id: s.request.ID + "-" + unique, deadline: time.Now().Add(s.request.Lease * 2 / 3)}
	_, p.transfer.group = s.ticket.Backend.Role()
	limited, cancel := context.WithDeadline(ctx, p.transfer.deadline)
	defer cancel()
	if p.out.Body, p.badBody = kvtransfer.WithResponseID(s.request.Path, p.out.Body, unique); p.badBody != nil {
		return
	}
	if s.protocol == dialect.TransferMooncake {
		p.prefill = p.newMooncakePrefill(limited, "xfer-"+unique)
	} else {
		p.prefill = p.newNIXLPrefill("xfer-" + unique)
	}
	if p.prefill == nil {
		return
	}
	s.prefills++
	p.result = p.prefill.prefill(limited)
	s.notePrefill(p.prefill, &p.result)
}

// newNIXLPrefill returns the prefill request, or sets badBody and returns nil.
func (p *vllmPair) newNIXLPrefill(transferID string) *subrequest {
	s, out := p.splitter, attempt.Request{Header: p.out.Header}
	p.connector = kvtransfer.NIXL{ID: transferID}
	if out.Body, p.badBody = p.connector.PrefillBody(s.request.Path, p.out.Body); p.badBody != nil {
		return nil
	}
	return s.newRankedSubrequest(s.ticket.Prefill, out, p.transfer.id)
}

// sendWholeWithoutParams gives up disaggregation because the prefill engine has not returned what a
// decode request needs.
func (s *Splitter) sendWholeWithoutParams(o *attempt.Outcome, cause error) attempt.Recovery {
	s.count(splitNoParams, cause)
	// A client can cause these two errors.
	if !errors.Is(cause, kvtransfer.ErrBlocksDropped) && !errors.Is(cause, errNoRank) {
		s.suspect = s.service.pool.Of(s.ticket.Prefill.Backend)
	}
	o.Err = cause
	return attempt.SendWhole()
}

// completeTransfer makes the decode request from the prefill engine's response. If ok is false, o
// has the failure.
func (p *vllmPair) completeTransfer(ctx context.Context, o *attempt.Outcome) (failure attempt.Recovery, ok bool) {
	s, t := p.splitter, p.transfer
	switch {
	case p.badBody != nil:
		o.Err = p.badBody
		return attempt.SendWhole(), false
	case p.noEngineID != nil:
		return s.sendWholeWithoutParams(o, p.noEngineID), false
	case p.prefill == nil:
		return attempt.Recovery{}, true
	case !time.Now().Before(t.deadline), ctx.Err() != nil:
		s.count(splitLate, errLeaseOver)
		o.Err = errLeaseOver
		return attempt.SendWhole(), false
	case !p.result.ok:
		*o = p.result.Outcome
		return s.recoverPrefill(o), false
	}
	if kvtransfer.HasRoutedExperts(p.result.text) {
		p.prefill.backend.ReportExperts()
		// The decode engine would lack the prompt's routed experts.
		if kvtransfer.ShowsRoutedExperts(s.request.Path, s.request.Stream) {
			s.count(splitRejected, nil)
			o.Err = errRoutedExperts
			return attempt.SendWhole(), false
		}
	}
	params, err := p.connector.Params(s.request.Path, p.result.text)
	if err == nil {
		t.Body, err = params.DecodeBody(p.out.Body)
	}
	if err != nil {
		return s.sendWholeWithoutParams(o, err), false
	}
	t.prefill = p.prefill.backend
	t.Header = p.out.Header
	t.usage = p.result.usage
	t.push = params.Push
	t.mayReadLate = params.MayReadLate
	t.generation = t.prefill.Reported().Generation
	if id, isNamed := s.request.NamedID(); isNamed && !(t.push && backend.PushesByRequestID(t.group)) {
		t.id = id // the client may abort the request by it
	}
	s.checkSideChannel(params.Host, t.prefill)
	return attempt.Recovery{}, true
}

// newRankedSubrequest is newSubrequest for the data-parallel rank that holds the prompt.
func (s *Splitter) newRankedSubrequest(ticket *ticket.Ticket, out attempt.Request, id string) *subrequest {
	l := s.newSubrequest(ticket, out, id)
	if l.backend != nil {
		s.request.Query.SetBackend(l.backend)
		body := bodyfilter.Draft{Text: l.Body}
		l.Header = s.rankAttempt(ticket, l.backend).Name(l.Header, &body)
		l.Body = body.Text
	}
	return l
}

func (s *Splitter) rankAttempt(ticket *ticket.Ticket, b *backend.Backend) rank.Attempt {
	return rank.Attempt{Ticket: ticket, Backend: b, Routing: s.request.Routing, Path: s.request.Path}
}

// recoverPrefill decides what follows a failed prefill request: another prefill engine, the decode
// engine alone, or the client's error.
func (s *Splitter) recoverPrefill(o *attempt.Outcome) attempt.Recovery {
	if o.BlamesRequest() {
		s.count(splitRejected, nil)
		if api := cbr.EndpointOf(s.request.Path); api == cbr.Chat || api == cbr.Completions || api == cbr.TokenIDs {
			return attempt.Recovery{EndsSplitting: true}
		}
		// The other APIs may reject the prefill request's limit of one token, since a thinking
		// budget must be below it.
		return attempt.SendWhole()
	}
	s.count(splitPrefillFailed, o.Why())
	// A request is given up after it may have crashed two engines. So after a broken connection it
	// is sent whole to an engine that can complete it, and not to another prefill engine.
	if (o.Retryable() || o.Failure == upstream.BadStatus) && !o.BrokeUnderRequest() && s.hasPrefillLeft() {
		return attempt.Recovery{Step: attempt.OtherPrefill, Failed: []*fleet.Backend{s.ticket.Prefill.Backend}}
	}
	return attempt.SendWhole(s.ticket.Prefill.Backend)
}

// Decode uses up the transfer, unless no connection is made.
func (p *vllmPair) Decode(ctx context.Context, o *attempt.Outcome) (failure attempt.Recovery, sent bool) {
	if failure, ok := p.completeTransfer(ctx, o); !ok {
		return failure, false
	}
	s, t := p.splitter, p.transfer
	// Free their memory, since the decode request has its own body.
	p.out, p.result = attempt.Request{}, prefillResult{}
	s.ticket.Decision.Prefill = t.prefill.ID()
	ctx, p.stopWatch = s.watchTransfer(ctx, t)
	ctx, stopDeadline := withDeliveryDeadline(ctx, t.deadline, s.request.Stream)
	*o = s.postDecode(ctx, s.newRankedSubrequest(s.ticket, t.Request, t.id))
	stopDeadline()
	p.decoding = ctx
	p.isLate = context.Cause(ctx) == errLeaseOver
	return attempt.Recovery{}, true
}

// PrepareAnswer removes the transfer parameters from the response. It reports whether the caller
// should read the response up to its first output.
func (p *vllmPair) PrepareAnswer(o *attempt.Outcome) bool {
	if p.isLate {
		return false
	}
	o.CutMeansLostTransfer = cbr.EndpointOf(p.splitter.request.Path) == cbr.Responses && p.splitter.request.Stream
	if o.Response != nil && !upstream.IsIncompleteError(o.Response) {
		kvtransfer.Redact(o.Response)
	}
	return o.Status()/100 == 2 && o.Response.Header.Get("Content-Encoding") == ""
}

func (p *vllmPair) Finish(o *attempt.Outcome) attempt.Recovery {
	s, t := p.splitter, p.transfer
	p.stopWatch()
	switch {
	case p.isLate:
		s.count(splitLate, errLeaseOver)
		return attempt.SendWhole(s.ticket.Backend)
	case context.Cause(p.decoding) == errPusherGone:
		o.Close()
		o.Err = errPusherGone
		s.count(splitPrefillFailed, errPusherGone)
		return attempt.SendWhole()
	case context.Cause(p.decoding) == errDecoderStalled:
		source := o.Source
		o.Close()
		o.Err = errDecoderStalled
		s.count(splitLate, errDecoderStalled)
		if source != nil && source.PauseState().Paused { // the others are most likely paused too
			return attempt.SendWhole()
		}
		return attempt.SendWhole(s.ticket.Backend)
	case o.Began():
		o.Answer.PrefillUsage = t.usage
		t.prefill.ReportTransfer(true)
		s.count(splitOK, nil)
		return attempt.Recovery{}
	// The error may quote the transfer parameters, so get another error from the plain request.
	case o.BlamesRequest():
		s.count(splitRejected, nil)
		return attempt.SendWhole()
	}
	return s.recoverDecode(o, t)
}

// recoverDecode decides what follows a failed decode request.
func (s *Splitter) recoverDecode(o *attempt.Outcome, t *transfer) attempt.Recovery {
	s.count(splitDecodeFailed, o.Why())
	switch {
	case o.Failure == upstream.ConnectFailure:
		s.unsent = t // no decode engine got it, so the next attempt may use it
	case errors.Is(o.Err, upstream.ErrStaleConnection):
		return attempt.SendWhole(s.ticket.Backend)
	// Perhaps only the transfer failed.
	case o.Err == attempt.ErrTransferCut, o.Response != nil && !o.Retryable():
		s.suspect = t.prefill
		return attempt.SendWhole()
	}
	return attempt.Recovery{EndsSplitting: true}
}

func (p *vllmPair) Close() {
	if p.stopWatch != nil {
		p.stopWatch()
	}
}

// withDeliveryDeadline returns a context that ends with errLeaseOver unless the engine has the
// request by the deadline. A stream's headers prove that. A non-streaming response sends its
// headers at the end, so it must suffice that the request was written. Call stop once the headers
// have come.
func withDeliveryDeadline(parent context.Context, deadline time.Time, stream bool) (ctx context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(parent)
	timer := time.AfterFunc(time.Until(deadline), func() { cancel(errLeaseOver) })
	stop = func() {
		// The process was paused, and so were its timers.
		if timer.Stop() && !time.Now().Before(deadline) {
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
