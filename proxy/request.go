package proxy

import (
	"cmp"
	"context"

	"kvca/internal/panics"
	"kvca/proxy/request/booking"
	"kvca/proxy/request/feedback"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/local"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/relay"
	"kvca/proxy/request/retry"
	"kvca/proxy/request/setup"
	"kvca/proxy/request/split"
	"kvca/proxy/request/waiting"
	"kvca/router"
)

// stages are the services of the request path, in the order in which a request meets them.
type stages struct {
	env      *setup.Env
	intake   *intake.Service
	prompts  *prompt.Service
	local    *local.Service
	retries  *retry.Service
	feedback *feedback.Service
	splits   *split.Service
}

// entryPoint is an entry point to the request path. It carries the request to a backend, and the
// response to the client.
//
// request.run calls reply if the gateway responds by itself. Otherwise it calls prepare once before
// the request waits for a backend, send for each attempt (a relay.Try), and deliver for the outcome
// that the client gets. An engine's failure is part of that outcome, and is not an error of send.
// fail gets the error that any step has returned.
type entryPoint interface {
	// reply gives the client a response of the gateway's own.
	reply(*intake.Reply) error
	// prepare runs once, before the request waits for a backend.
	prepare(*prompt.Prompt) error
	// send makes an attempt, up to the point where it can no longer be retried. An engine's failure
	// is the try's outcome, and not an error.
	send(context.Context, *relay.Try) error
	// deliver gives the client the try's outcome.
	deliver(*relay.Try) error
}

// request holds the stages' values for one request, so that they take one allocation together. It
// belongs to the goroutine that serves the request.
type request struct {
	stages *stages

	// These last as long as the request:
	call intake.Call
	past retry.History
	wait booking.Wait

	model      *modelState // points to firstModel until a fallback
	firstModel modelState

	try relay.Try // the latest attempt
}

// modelState is the state that lasts while one model serves a request.
type modelState struct {
	prompt prompt.Prompt
	booker booking.Booker
	sender relay.Sender
}

// open initializes a zero request. The caller must then call serve.
func (r *request) open(s *stages, cfg *setup.ActiveConfig, a intake.Arrival) {
	r.stages = s
	r.call.Open(s.intake, cfg, a)
	r.past = s.retries.NewHistory()
	r.model = &r.firstModel
}

// run is the path of a request: the stages in their order, the retry and the fallback. It returns
// nil once the client has a response.
func (r *request) run(ctx context.Context, d entryPoint) error {
	own, err := r.admit()
	if err != nil {
		return err
	}
	if own != nil {
		return d.reply(own)
	}
	r.model.booker.Open(&r.model.prompt, &r.past)
	if err := d.prepare(&r.model.prompt); err != nil {
		return err
	}
	defer r.try.Close()
	for {
		p := &r.model.prompt
		granted, err := r.model.booker.Book(ctx, &r.wait) // waits in the queue
		if err == waiting.ErrLeave {
			r.past.LeaveModel(p)
			err = r.switchModel()
			if err == nil {
				continue
			}
		}
		if err != nil {
			return r.giveUp(d, err)
		}

		r.try.Open(r.stages.feedback.NewReporter(p, granted, &r.past))
		if err := d.send(ctx, &r.try); err != nil {
			return err
		}

		switch r.past.Next(r.try.Result()) {
		case retry.Deliver:
			return d.deliver(&r.try)
		case retry.GiveUp:
			return r.giveUp(d, nil)
		case retry.OtherModel:
			r.try.NoteFailure()
			if err := r.switchModel(); err != nil || r.model.prompt.Parsed.Model == p.Parsed.Model {
				r.past.CancelRetry()
				return r.giveUp(d, nil)
			}
		case retry.SameModel:
		}
		r.try.Feedback.NoteRetry(&r.try.Outcome)
		r.try.Close()
	}
}

// admit checks the call and reads its prompt. It returns a reply if the gateway answers the call
// itself. Without a reply and an error, the request is to be routed.
func (r *request) admit() (*intake.Reply, error) {
	if preflight := r.call.Client.HandleCORS(); preflight != nil {
		return preflight, nil
	}
	if err := r.call.CheckAccess(); err != nil {
		return nil, err
	}
	if r.call.Client.Endpoint.Local != setup.NotLocal {
		return r.stages.local.Serve(&r.call)
	}
	if err := r.readPrompt(); err != nil {
		return nil, err
	}
	if r.call.UnloadsModel() {
		return r.stages.local.UnloadModel(&r.model.prompt)
	}
	if err := r.past.Recall(&r.call); err != nil {
		return nil, err
	}
	r.call.Accept(booking.DefaultClass)
	return nil, nil
}

func (r *request) readPrompt() error {
	if err := r.call.ReadFilteredBody(); err != nil {
		return err
	}
	return r.model.prompt.Read(r.stages.prompts, &r.call)
}

// switchModel closes the values of the current model, and opens new ones for the model that can
// serve the call at this moment.
func (r *request) switchModel() error {
	left := r.model
	r.model = new(modelState)
	r.guard(left.close)
	if err := r.model.prompt.ReadFallback(r.stages.prompts, &left.prompt, r.past.Barred()); err != nil {
		return err
	}
	r.model.booker.Open(&r.model.prompt, &r.past)
	return nil
}

// giveUp ends a request that gets no further attempt. noGrant says why it got no backend, and is
// nil after a final failure.
func (r *request) giveUp(d entryPoint, noGrant error) error {
	switch {
	case noGrant == intake.ErrClientGone, noGrant == intake.ErrRevoked, r.past.IsEmpty() && noGrant == prompt.ErrAborted:
		return noGrant
	case r.past.IsEmpty() && noGrant == router.ErrNoBackend:
		return cmp.Or(r.past.LastError(), error(relay.ClientError(&r.model.prompt, noGrant)))
	case r.past.IsEmpty():
		return cmp.Or(r.past.LastError(), noGrant) // after an overflow, the first queue's rejection
	}
	r.try.ChooseFailure(noGrant)
	return d.deliver(&r.try)
}

// serve runs an entry point's work on an open request, and closes the request. fail gives the
// client an error, which may come from a panic. No panic leaves serve.
func (r *request) serve(work func() error, fail func(error)) {
	var err error
	if caught := panics.Catch(func() { err = work() }); caught != nil {
		err = r.stages.env.ReportPanic(caught, r.call.Client.ID)
	}
	if err != nil {
		r.guard(func() { fail(err) })
	}
	r.close()
}

// close releases everything that the request holds, and publishes its record.
func (r *request) close() {
	if p := &r.model.prompt; r.call.Record.Attempts == 0 && p.Request.Model != "" {
		r.guard(p.RecordHashes) // a recording counts an unserved request as demand
	}
	r.guard(r.model.close)
	r.guard(r.call.Close)
	if !r.call.DryRun {
		r.guard(func() { r.stages.feedback.Publish(&r.call.Record, r.call.Span) })
		r.guard(func() { r.past.Close(&r.call) })
	}
}

// guard calls a step of the clean-up, and reports its panic.
func (r *request) guard(cleanUp func()) { r.stages.env.Guard(r.call.Client.ID, cleanUp) }

// close ends the subrequests, then the reservation, then the prompt, since each refers to the next.
func (m *modelState) close() {
	defer m.prompt.Close()
	defer m.booker.Close()
	m.sender.Close()
}
