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

// transfer is a prompt whose blocks a vLLM prefill engine holds for one decode leg.
type transfer struct {
	attempt.Request                  // the decode leg, with the parameters
	id              string           // the X-Request-Id of the decode leg, "" for none
	prefill         *backend.Backend // holds the blocks
	group           fleet.Transfer   // of the engines that can fetch it
	deadline        time.Time        // by which a decode engine must have the leg
	push            bool             // the prefill engine sends the blocks
	mayReadLate     bool             // see kvtransfer.Params
	generation      uint64           // how often the prefill engine had lost its cache when it answered
	usage           answer.Usage     // as the prefill engine reported it
}

// fits reports whether a backend can still fetch the transfer. It may be called on nil.
func (t *transfer) fits(b *fleet.Backend) bool {
	role, group := b.Role()
	return t != nil && role != fleet.RolePrefill && group == t.group && time.Now().Before(t.deadline)
}

var errLeaseOver = errors.New("the prefill and the transfer took more than two thirds of --kv-lease: raise it together with the engines' kv_lease_duration")

var errRoutedExperts = errors.New("the engines return routed experts, which disaggregated prefill would lose")

// vllmPair is the two legs of one attempt, of which the decode leg follows the prefill leg. The caller calls Prefill, Decode,
// PrepareAnswer, Finish and Close, in this order. The splitter's ticket is the router's reservation of both engines.
type vllmPair struct {
	splitter *Splitter
	out      attempt.Request
	transfer *transfer // an earlier attempt's, or made by Prefill

	prefill *leg // nil unless this attempt has sent one
	result  prefillResult
	badBody error // why the body gives no prefill leg

	connector  kvtransfer.Connector // set with the prefill leg
	noEngineID error                // why Mooncake has no prefill leg

	decoding  context.Context // of the decode leg
	isLate    bool            // the lease was over before the decode engine had its leg
	stopWatch func()          // nil before the decode leg
}

// Prefill does nothing if an earlier attempt has left a transfer.
//
// The lease begins when the prefill engine finishes, and nothing says how long its answer took to get
// here. So the deadline counts from this call. The lease's last third is for the decode engine to take over.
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

// newNIXLPrefill returns the prefill leg, or sets badBody and returns nil.
func (p *vllmPair) newNIXLPrefill(transferID string) *leg {
	s, out := p.splitter, attempt.Request{Header: p.out.Header}
	p.connector = kvtransfer.NIXL{ID: transferID}
	if out.Body, p.badBody = p.connector.PrefillBody(s.request.Path, p.out.Body); p.badBody != nil {
		return nil
	}
	return s.newRankedLeg(s.ticket.Prefill, out, p.transfer.id)
}

// sendWholeWithoutParams gives up a split for which the prefill engine has not given what a decode leg needs.
func (s *Splitter) sendWholeWithoutParams(o *attempt.Outcome, cause error) attempt.Recovery {
	s.count(splitNoParams, cause)
	if !errors.Is(cause, kvtransfer.ErrBlocksDropped) && !errors.Is(cause, errNoRank) { // a client can cause these two
		s.suspect = s.service.pool.Of(s.ticket.Prefill.Backend)
	}
	o.Err = cause
	return attempt.SendWhole()
}

// completeTransfer makes the decode leg from the prefill engine's answer. If ok is false, o has the failure.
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
		if kvtransfer.ShowsRoutedExperts(s.request.Path, s.request.Stream) { // the decode engine would lack the experts of the prompt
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

// newRankedLeg is newLeg for the data-parallel rank that holds the prompt.
func (s *Splitter) newRankedLeg(ticket *ticket.Ticket, out attempt.Request, id string) *leg {
	l := s.newLeg(ticket, out, id)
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

// recoverPrefill says what follows a failed prefill leg: another prefill engine, the decode engine alone, or the client's error.
func (s *Splitter) recoverPrefill(o *attempt.Outcome) attempt.Recovery {
	if o.BlamesRequest() {
		s.count(splitRejected, nil)
		if api := cbr.EndpointOf(s.request.Path); api == cbr.Chat || api == cbr.Completions || api == cbr.TokenIDs {
			return attempt.Recovery{EndsSplitting: true}
		}
		return attempt.SendWhole() // the other APIs may refuse the leg's limit of one token: a thinking budget must be below it
	}
	s.count(splitPrefillFailed, o.Why())
	// A request is given up after it may have crashed two engines. So after a broken connection it goes whole to an engine that can
	// answer it, and not to another prefill engine.
	if (o.Retryable() || o.Failure == upstream.BadStatus) && !o.BrokeUnderRequest() && s.hasPrefillLeft() {
		return attempt.Recovery{Step: attempt.OtherPrefill, Failed: []*fleet.Backend{s.ticket.Prefill.Backend}}
	}
	return attempt.SendWhole(s.ticket.Prefill.Backend)
}

// Decode spends the transfer, unless no connection is made.
func (p *vllmPair) Decode(ctx context.Context, o *attempt.Outcome) (failure attempt.Recovery, sent bool) {
	if failure, ok := p.completeTransfer(ctx, o); !ok {
		return failure, false
	}
	s, t := p.splitter, p.transfer
	p.out, p.result = attempt.Request{}, prefillResult{} // frees their memory, since the decode leg has a body of its own
	s.ticket.Decision.Prefill = t.prefill.ID()
	ctx, p.stopWatch = s.watchTransfer(ctx, t)
	ctx, stopDeadline := withDeliveryDeadline(ctx, t.deadline, s.request.Stream)
	*o = s.postDecode(ctx, s.newRankedLeg(s.ticket, t.Request, t.id))
	stopDeadline()
	p.decoding = ctx
	p.isLate = context.Cause(ctx) == errLeaseOver
	return attempt.Recovery{}, true
}

// PrepareAnswer removes the transfer parameters from the response. It reports whether the caller should read that up to its first output.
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
		if source != nil && source.PauseState().Paused { // so are the others, most likely
			return attempt.SendWhole()
		}
		return attempt.SendWhole(s.ticket.Backend)
	case o.Began():
		o.Answer.PrefillUsage = t.usage
		t.prefill.ReportTransfer(true)
		s.count(splitOK, nil)
		return attempt.Recovery{}
	case o.BlamesRequest(): // the error may quote the parameters, so the plain request asks for another
		s.count(splitRejected, nil)
		return attempt.SendWhole()
	}
	return s.recoverDecode(o, t)
}

// recoverDecode says what follows a failed decode leg.
func (s *Splitter) recoverDecode(o *attempt.Outcome, t *transfer) attempt.Recovery {
	s.count(splitDecodeFailed, o.Why())
	switch {
	case o.Failure == upstream.ConnectFailure:
		s.unsent = t // no decode engine has got the leg, so the next attempt may use the transfer
	case errors.Is(o.Err, upstream.ErrStaleConnection):
		return attempt.SendWhole(s.ticket.Backend)
	case o.Err == attempt.ErrTransferCut, o.Response != nil && !o.Retryable(): // the transfer may be all that failed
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
