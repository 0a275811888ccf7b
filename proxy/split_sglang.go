package proxy

import (
	"context"
	"crypto/rand"
	"net/http"
	"sync/atomic"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/kvtransfer"
)

// prefillRun is a prefill leg on a goroutine of its own, which splitter.endPrefill waits for.
type prefillRun struct {
	leg    *leg
	cancel context.CancelFunc
	// decided is set by what comes first: this leg's failure, or the decode leg's outcome.
	decided atomic.Bool
	done    chan struct{}
	result  prefillResult // valid after done
}

// startPrefill sends the leg. The returned context is the decode leg's, and ends if this leg fails
// first: an engine waits five minutes for its partner.
func startPrefill(parent context.Context, l *leg) (*prefillRun, context.Context) {
	ctx, cancel := context.WithCancel(parent)
	decode, cancelDecode := context.WithCancelCause(parent)
	run := &prefillRun{leg: l, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(run.done)
		if run.result = l.prefill(ctx); !run.result.ok && !run.decided.Swap(true) {
			cancelDecode(context.Canceled)
		}
	}()
	return run, decode
}

// endPrefill waits for the running prefill leg, which it cancels after grace.
func (s *splitter) endPrefill(grace time.Duration) {
	run := s.running
	s.running = nil
	defer run.cancel()
	defer time.AfterFunc(grace, run.cancel).Stop()
	<-run.done
	s.notePrefill(run.leg, &run.result)
}

// sendBoth sends SGLang's two legs at once. They name no rank: the engines take it from the room.
func (s *splitter) sendBoth(ctx context.Context, out outgoing) (o outcome, again bool) {
	x := s.x
	s.prefills++
	b := x.p.pool.Of(x.ticket.Prefill.Backend)
	if b == nil {
		o = removedBackend()
		return o, s.recoverPair(&o, splitPrefillFailed)
	}
	var err error
	if out.body, err = kvtransfer.RoomBody(out.body, b.Host(), b.BootstrapPort()); err != nil {
		return outcome{err: apierror.FromFilter(err)}, false
	}
	x.query.SetBackend(b)
	id := x.client.id + "-" + rand.Text()
	run, ctx := startPrefill(ctx, s.newLeg(x.ticket.Prefill, out, id))
	s.running = run
	if o = s.postDecode(ctx, s.newLeg(x.ticket, out, id)); o.status()/100 == 2 {
		x.awaitOutput(&o)
	}
	result := splitDecodeFailed
	if run.decided.Swap(true) {
		o.close()
		o, result = run.result.outcome, splitPrefillFailed
	} else if o.began() {
		x.ticket.Prefill.Begin() // the decode engine has the prompt from there
		s.count(backend.TransferSGLang, splitOK, nil)
		return o, false
	}
	s.endPrefill(0)
	if result == splitPrefillFailed && o.status()/100 == 2 && o.errorCause == backend.UnknownCause { // its stream is no answer for the client
		o = outcome{err: o.cause()}
	}
	return o, s.recoverPair(&o, result)
}

// recoverPair prepares the decision after a leg has failed: both are sent again, with a new room. It
// returns false if the client is to get the failure.
func (s *splitter) recoverPair(o *outcome, result splitResult) (again bool) {
	ticket := s.x.ticket
	if o.blamesRequest() {
		s.count(backend.TransferSGLang, splitRejected, nil)
		return false
	}
	s.count(backend.TransferSGLang, result, o.cause())
	if s.x.client.r.Context().Err() != nil || o.failure == backend.HeaderTimeout || !s.mayRetry(o, 2) {
		s.decodes = maxLegs
		return false
	}
	// A decode engine reports a lost prefill engine as an error of its own.
	lostTransfer := o.status() == http.StatusInternalServerError || o.status()/100 == 2 && !o.retryable()
	if result == splitPrefillFailed || lostTransfer {
		s.avoid(ticket.Prefill.Backend)
	}
	if result == splitDecodeFailed {
		s.avoid(ticket.Backend)
	}
	return true
}
