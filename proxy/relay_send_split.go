package proxy

import (
	"context"

	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/split"
	"kvca/state/cbr"
)

// newSplitter describes the try's prompt to package split.
func newSplitter(splits *split.Service, t *try) *split.Splitter {
	c, e := t.call, t.call.client.endpoint
	return splits.New(c.client.r.Context(), split.Request{
		ID: c.client.id, Path: e.path, Target: t.prompt.target(), API: e.api(), Stream: t.prompt.parsed.Stream, Origin: t.prompt.origin(),
		Lease: c.cfg.KVLease, Attempts: c.cfg.Attempts,
		Routing: t.grant.routing, Record: &c.record.Record, Query: t.grant.query, Span: c.span,
	})
}

// sendSplit makes an attempt with a prompt that is split, or was split in an earlier attempt.
func (s *sender) sendSplit(ctx context.Context, t *try) {
	if s.splitter.Begin(t.grant.ticket) {
		t.recovery = s.sendPair(ctx, t)
	} else {
		t.sendWhole(ctx)
		if t.outcome.Status()/100 == 2 {
			t.awaitOutput()
		}
		s.splitter.NoteWhole(&t.outcome)
	}
	t.recovery.Exhausted = s.splitter.Exhausted()
}

// sendPair sends the prefill leg and the decode leg, and reads the answer up to its first output.
func (s *sender) sendPair(ctx context.Context, t *try) attempt.Recovery {
	o := &t.outcome
	_, transfer := t.grant.ticket.Backend.Role()
	out, release, err := guardedRequest(t)
	defer release()
	if err != nil || transfer.Group == "" { // the latter if the backend's role has just changed
		o.Err = err
		if transfer.Required {
			return attempt.Recovery{EndsSplitting: true}
		}
		return attempt.SendWhole()
	}
	t.countAttempt()
	pair := s.splitter.NewPair(transfer, out)
	defer pair.Close()
	pair.Prefill(ctx)
	if t.prompt.isAborted() { // the next booking ends the request
		o.Err = context.Canceled
		return attempt.SendWhole()
	}
	if recovery, sent := pair.Decode(ctx, o); !sent {
		return recovery
	}
	o.Unfit = o.Response != nil && t.feedback.noteRefusal(o.Source, o.Response)
	if pair.PrepareAnswer(o) {
		t.awaitOutput()
	}
	return pair.Finish(o)
}

// guardedRequest returns the request without its client's transfer fields, and books the memory of its legs until release,
// which is never nil.
func guardedRequest(t *try) (out attempt.Request, release func(), err error) {
	c := t.call
	out, err = c.caller.guardTransfers(&c.client, attempt.Request{Header: c.client.r.Header, Body: c.body.data})
	if err == nil {
		out.Body, err = c.withBodyPriority(out.Body, c.env.Pool.Of(t.grant.ticket.Backend))
	}
	if err != nil {
		return out, func() {}, err
	}
	size := len(out.Body)
	if c.client.endpoint.cbr == cbr.Responses { // the legs are made from a copy with a new id
		size *= 2
	}
	release, err = c.body.bookLegs(size)
	return out, release, err
}
