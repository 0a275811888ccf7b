package split

import (
	"context"
	"crypto/rand"
	"net/http"
	"sync/atomic"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/panics"
	"kvca/proxy/internal/rank"
	"kvca/proxy/kvtransfer"
)

// prefillRun is a prefill leg on a goroutine of its own, which splitter.endPrefill waits for.
type prefillRun struct {
	leg    *leg
	cancel context.CancelFunc
	// decided is set by what comes first: this leg's failure, or the decode leg's outcome.
	decided atomic.Bool
	sending panics.Group
	result  prefillResult // valid after sending.Wait
}

// startPrefill sends the leg. The returned context is the decode leg's, and ends if this leg fails
// first: an engine waits five minutes for its partner.
func startPrefill(parent context.Context, l *leg) (*prefillRun, context.Context) {
	ctx, cancel := context.WithCancel(parent)
	decode, cancelDecode := context.WithCancelCause(parent)
	run := &prefillRun{leg: l, cancel: cancel}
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

// endPrefill waits for the running prefill leg, which it cancels after grace.
func (s *Splitter) endPrefill(grace time.Duration) {
	run := s.running
	s.running = nil
	defer run.cancel()
	defer time.AfterFunc(grace, run.cancel).Stop()
	run.sending.Wait()
	s.notePrefill(run.leg, &run.result)
}

// sendBoth sends SGLang's two legs at once. Both engines take the prefill engine's rank from the room,
// unless that one has another load-balance method: it then obeys the header.
func (s *Splitter) sendBoth(ctx context.Context, out attempt.Request) (o attempt.Outcome, again bool) {
	s.prefills++
	b := s.service.pool.Of(s.host.Ticket().Prefill.Backend)
	if b == nil {
		o = attempt.RemovedBackend()
		return o, s.recoverPair(&o, splitPrefillFailed)
	}
	chosen, hasRank := s.rankAttempt(s.host.Ticket().Prefill, b).Choose(out)
	room := kvtransfer.Room{Host: b.Host(), Port: b.BootstrapPort(), Rank: chosen.Local, Ranks: chosen.Count}
	var err error
	if out.Body, err = room.Body(out.Body); err != nil {
		return attempt.Outcome{Err: apierror.FromFilter(err)}, false
	}
	s.request.Query.SetBackend(b)
	id := s.request.ID + "-" + rand.Text()
	prefill := s.newLeg(s.host.Ticket().Prefill, out, id)
	if hasRank {
		prefill.Header = rank.WithHeader(prefill.Header, b.RankNumber(chosen))
	}
	run, ctx := startPrefill(ctx, prefill)
	s.running = run
	if o = s.postDecode(ctx, s.newLeg(s.host.Ticket(), out, id)); o.Status()/100 == 2 {
		s.host.AwaitOutput(&o)
	}
	result := splitDecodeFailed
	if run.decided.Swap(true) {
		o.Close()
		o, result = run.result.Outcome, splitPrefillFailed
	} else if o.Began() {
		s.host.Ticket().Prefill.Begin() // the decode engine has the prompt from there
		s.count(backend.TransferSGLang, splitOK, nil)
		return o, false
	}
	s.endPrefill(0)
	if result != splitPrefillFailed || o.Status()/100 != 2 || o.Cause != backend.UnknownCause {
		return o, s.recoverPair(&o, result)
	}
	// The prefill engine's stream is no answer for the client, but its words are. The log gets none of them.
	o = attempt.Outcome{Err: o.Why()}
	again = s.recoverPair(&o, result)
	if text := run.result.errorText; text != nil {
		message := apierror.ParseEngine(http.StatusBadGateway, text, backend.UnknownCause).Message
		o.Err = &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: message}
	}
	return o, again
}

// recoverPair prepares the decision after a leg has failed: both are sent again, with a new room. It
// returns false if the client is to get the failure.
func (s *Splitter) recoverPair(o *attempt.Outcome, result splitResult) (again bool) {
	ticket := s.host.Ticket()
	if o.BlamesRequest() {
		s.count(backend.TransferSGLang, splitRejected, nil)
		return false
	}
	s.count(backend.TransferSGLang, result, o.Why())
	if s.host.Cancelled() || o.Failure == backend.HeaderTimeout || !s.mayRetry(o, 2) {
		s.decodes = maxLegs
		return false
	}
	// A decode engine reports a lost prefill engine as an error of its own.
	lostTransfer := o.Status() == http.StatusInternalServerError || o.Status()/100 == 2 && !o.Retryable()
	if result == splitPrefillFailed || lostTransfer {
		s.host.Exclude(ticket.Prefill.Backend)
	}
	if result == splitDecodeFailed {
		s.host.Exclude(ticket.Backend)
	}
	return true
}
