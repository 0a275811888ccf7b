package relay

import (
	"context"

	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/split"
	"kvca/state/cbr"
)

// newSplitter describes the try's prompt to package split.
func newSplitter(splits *split.Service, t *Try) *split.Splitter {
	c, e := t.Call, t.Call.Client.Endpoint
	return splits.New(c.Client.Request.Context(), split.Request{
		ID: c.Client.ID, Path: e.Path, Target: t.Prompt.Target(), API: e.API(), Stream: t.Prompt.Parsed.Stream, Origin: t.Prompt.Origin(),
		Lease: c.Config.KVLease, Attempts: c.Config.Attempts,
		Routing: t.Reservation.Routing, Record: &c.Record.Record, Query: t.Reservation.Query, Span: c.Span,
	})
}

// sendSplit makes an attempt with a prompt that is split, or was split in an earlier attempt.
func (s *Sender) sendSplit(ctx context.Context, t *Try) {
	if s.splitter.Begin(t.Reservation.Ticket) {
		t.recovery = s.sendPair(ctx, t)
	} else {
		t.sendWhole(ctx)
		if t.Outcome.Status()/100 == 2 {
			t.awaitOutput()
		}
		s.splitter.NoteWhole(&t.Outcome)
	}
	t.recovery.Exhausted = s.splitter.Exhausted()
}

// sendPair sends the prefill leg and the decode leg, and reads the answer up to its first output.
func (s *Sender) sendPair(ctx context.Context, t *Try) attempt.Recovery {
	o := &t.Outcome
	_, transfer := t.Reservation.Ticket.Backend.Role()
	out, release, err := guardedRequest(t)
	defer release()
	if err != nil || transfer.Group == "" { // the latter if the backend's role has just changed
		o.Err = err
		if transfer.Required {
			return attempt.Recovery{EndsSplitting: true}
		}
		return attempt.SendWhole()
	}
	t.CountAttempt()
	pair := s.splitter.NewPair(transfer, out)
	defer pair.Close()
	pair.Prefill(ctx)
	if t.Prompt.IsAborted() { // the next booking ends the request
		o.Err = context.Canceled
		return attempt.SendWhole()
	}
	recovery, sent := pair.Decode(ctx, o)
	if sent {
		t.Feedback.NoteRefusal(o)
		if pair.PrepareAnswer(o) {
			t.awaitOutput()
		}
		recovery = pair.Finish(o)
	}
	if !o.DecodeLeg { // the outcome is the prefill engine's
		t.Feedback.NoteRefusal(o)
	}
	return recovery
}

// guardedRequest returns the request without its client's transfer fields, and books the memory of its legs until release,
// which is never nil.
func guardedRequest(t *Try) (out attempt.Request, release func(), err error) {
	c := t.Call
	if err := t.prepareUsage(c.Env.Pool.Of(t.Reservation.Ticket.Backend)); err != nil {
		return out, func() {}, err
	}
	out, err = c.Caller.GuardTransfers(&c.Client, attempt.Request{Header: c.Client.Request.Header, Body: c.Body.Data})
	if err == nil {
		out.Body, err = c.WithBodyPriority(out.Body, c.Env.Pool.Of(t.Reservation.Ticket.Backend))
	}
	if err != nil {
		return out, func() {}, err
	}
	size := len(out.Body)
	if c.Client.Endpoint.CBR == cbr.Responses { // the legs are made from a copy with a new id
		size *= 2
	}
	release, err = c.Body.BookLegs(size)
	return out, release, err
}
