package split

import (
	"context"
	"crypto/rand"
	"net/http"
	"sync/atomic"
	"time"

	"kvca/internal/panics"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/kvtransfer"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/rank"
)

// prefillRun is a prefill request that runs on its own goroutine, which Splitter.endPrefill waits
// for.
type prefillRun struct {
	subrequest *subrequest
	cancel     context.CancelFunc
	// decided is set by whichever comes first: the prefill request's failure, or the decode
	// request's outcome.
	decided atomic.Bool
	sending panics.Group
	result  prefillResult // valid after sending.Wait
}

// startPrefill sends the prefill request. The returned context is the decode request's, and ends if
// the prefill request fails first. Otherwise an engine waits five minutes for its partner.
func startPrefill(parent context.Context, l *subrequest) (*prefillRun, context.Context) {
	ctx, cancel := context.WithCancel(parent)
	decode, cancelDecode := context.WithCancelCause(parent)
	run := &prefillRun{subrequest: l, cancel: cancel}
	run.sending.Go(func() {
		defer func() { // also after a panic
			if !run.result.ok && !run.decided.Swap(true) {
				cancelDecode(context.Canceled)
			}
		}()
		run.result = l.prefill(ctx)
	})
	return run, decode
}

// endPrefill waits for the running prefill request, which it cancels after grace.
func (s *Splitter) endPrefill(grace time.Duration) {
	run := s.running
	s.running = nil
	defer run.cancel()
	defer time.AfterFunc(grace, run.cancel).Stop()
	run.sending.Wait()
	s.notePrefill(run.subrequest, &run.result)
}

// sglangPair is SGLang's Pair: both subrequests go out at once. The caller calls Prefill, Decode
// and PrepareAnswer, reads the response up to its first output if the latter returns true, and then
// calls Finish and Close.
type sglangPair struct {
	splitter *Splitter
	out      attempt.Request
}

// Prefill does nothing, since Decode sends both subrequests.
func (*sglangPair) Prefill(context.Context) {}

// Decode sends both subrequests. Both engines take the prefill engine's rank from the room, unless
// the prefill engine has another load-balance method: it then obeys the header. If sent is false,
// no subrequest has gone out: o has the failure, and only Close follows.
func (p *sglangPair) Decode(ctx context.Context, o *attempt.Outcome) (failure attempt.Recovery, sent bool) {
	s, out := p.splitter, p.out
	s.prefills++
	b := s.service.pool.Of(s.ticket.Prefill.Backend)
	if b == nil {
		*o = attempt.RemovedBackend()
		return s.recoverPair(o, splitPrefillFailed), false
	}
	chosen, hasRank := s.rankAttempt(s.ticket.Prefill, b).Choose(out)
	room := kvtransfer.Room{Host: b.Host(), Port: b.BootstrapPort(), Rank: chosen.Local, Ranks: chosen.Count}
	var err error
	if out.Body, err = room.Body(out.Body); err != nil {
		o.Err = apierror.FromFilter(err)
		return attempt.Recovery{}, false
	}
	s.request.Query.SetBackend(b)
	id := s.request.ID + "-" + rand.Text()
	prefill := s.newSubrequest(s.ticket.Prefill, out, id)
	if hasRank {
		prefill.Header = rank.WithHeader(prefill.Header, b.Reported().RankNumber(chosen))
	}
	s.running, ctx = startPrefill(ctx, prefill)
	*o = s.postDecode(ctx, s.newSubrequest(s.ticket, out, id))
	return attempt.Recovery{}, true
}

func (*sglangPair) PrepareAnswer(o *attempt.Outcome) bool { return o.Status()/100 == 2 }

// Finish judges the pair by the subrequest that was decided first. If the prefill request has
// failed first, its failure replaces the decode request's outcome, which then only shows the
// cancellation. Unless the response has begun, the prefill request is ended and a recovery follows.
func (p *sglangPair) Finish(o *attempt.Outcome) attempt.Recovery {
	s, run := p.splitter, p.splitter.running
	result := splitDecodeFailed
	if run.decided.Swap(true) {
		o.Close()
		*o, result = run.result.Outcome, splitPrefillFailed
	} else if o.Began() {
		s.ticket.Prefill.Begin() // the decode engine got the prompt from there
		s.count(splitOK, nil)
		return attempt.Recovery{}
	}
	s.endPrefill(0)
	if result != splitPrefillFailed || o.Status()/100 != 2 || o.Cause != dialect.UnknownCause {
		return s.recoverPair(o, result)
	}
	// The client gets the prefill engine's error message, but not its stream. The log gets neither.
	*o = attempt.Outcome{Err: o.Why()}
	recovery := s.recoverPair(o, result)
	if text := run.result.errorText; text != nil {
		message := apierror.ParseEngine(http.StatusBadGateway, text, dialect.UnknownCause).Message
		o.Err = &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: message}
	}
	return recovery
}

func (*sglangPair) Close() {}

// recoverPair decides what follows a failed subrequest: both subrequests are sent again with a new
// bootstrap room, or the client gets the failure.
func (s *Splitter) recoverPair(o *attempt.Outcome, result splitResult) attempt.Recovery {
	if o.BlamesRequest() {
		s.count(splitRejected, nil)
		return attempt.Recovery{}
	}
	s.count(result, o.Why())
	if s.client.Err() != nil || o.Failure == upstream.HeaderTimeout || !s.hasPrefillLeft() {
		// The request counts as exhausted, so the ordinary retry rules send it to no further engine
		// of this model either.
		s.decodes = maxSends
		return attempt.Recovery{}
	}
	recovery := attempt.Recovery{Step: attempt.OtherPair}
	// A decode engine reports a lost prefill engine as its own error.
	lostTransfer := o.Status() == http.StatusInternalServerError || o.Status()/100 == 2 && !o.Retryable()
	if result == splitPrefillFailed || lostTransfer {
		recovery.Failed = append(recovery.Failed, s.ticket.Prefill.Backend)
	}
	if result == splitDecodeFailed {
		recovery.Failed = append(recovery.Failed, s.ticket.Backend)
	}
	return recovery
}
