package proxy

import (
	"context"

	"kvca/proxy/internal/panics"
	"kvca/proxy/internal/split"
	"kvca/proxy/internal/turn"
	"kvca/router"
)

// stages are the services of the request path, in the order in which a request meets them.
type stages struct {
	env      *env
	intake   *intakeService
	prompts  *promptService
	local    *localService
	retries  *retryService
	feedback *feedbackService
	splits   *split.Service
}

// door is a way into the request path. It carries the request to a backend, and the answer to the client.
type door interface {
	// reply gives the client an answer of the gateway's own.
	reply(*localReply) error
	// prepare runs once, before the request waits for a backend.
	prepare(*modelPrompt) error
	// send makes an attempt, as far as it can still be retried. An engine's failure is the try's outcome, and no error.
	send(context.Context, *try) error
	// deliver gives the client the try's outcome.
	deliver(*try) error
}

// request holds the stages' values for one request, so that they take one allocation together. It belongs to the goroutine
// that serves the request.
type request struct {
	stages *stages

	// These last as long as the request:
	call call
	past history
	wait queueWait

	model      *modelState // points to firstModel until a fallback
	firstModel modelState

	try try // the latest attempt
}

// modelState is what lasts while one model serves a request.
type modelState struct {
	prompt modelPrompt
	booker booker
	sender sender
}

// open begins a request in a zero value. serve must follow.
func (r *request) open(s *stages, cfg *activeConfig, a arrival) {
	r.stages = s
	r.call.open(s.intake, cfg, a)
	r.past = s.retries.newHistory()
	r.model = &r.firstModel
}

// run is the path of a request: the stages in their order, the retry and the fallback. It returns nil once the client has an answer.
func (r *request) run(ctx context.Context, d door) error {
	own, err := r.admit()
	if err != nil {
		return err
	}
	if own != nil {
		return d.reply(own)
	}
	r.model.booker.open(&r.model.prompt, &r.past)
	if err := d.prepare(&r.model.prompt); err != nil {
		return err
	}
	defer r.try.close()
	for {
		p := &r.model.prompt
		granted, err := r.model.booker.book(ctx, &r.wait) // waits in the queue
		if err == turn.ErrLeave {
			r.past.leaveModel(p)
			err = r.switchModel()
			if err == nil {
				continue
			}
		}
		if err != nil {
			return r.giveUp(d, err)
		}

		r.try.open(r.stages.feedback.newReporter(p, granted, &r.past))
		if err := d.send(ctx, &r.try); err != nil {
			return err
		}

		switch r.past.next(r.try.result()) {
		case deliver:
			return d.deliver(&r.try)
		case giveUp:
			return r.giveUp(d, nil)
		case otherModel:
			if err := r.switchModel(); err != nil || r.model.prompt.parsed.Model == p.parsed.Model {
				return r.giveUp(d, nil) // the client gets the failure of the model that it had
			}
		case sameModel:
		}
		r.try.close()
	}
}

// admit checks the call and reads its prompt. It returns a reply if the gateway answers the call itself. Without a reply and an
// error, the request is to be routed.
func (r *request) admit() (*localReply, error) {
	if preflight := r.call.client.handleCORS(); preflight != nil {
		return preflight, nil
	}
	if err := r.call.checkAccess(); err != nil {
		return nil, err
	}
	if r.call.client.endpoint.local != notLocal {
		return r.stages.local.serve(&r.call)
	}
	if err := r.readPrompt(); err != nil {
		return nil, err
	}
	if unloadsModel(&r.call) {
		return r.stages.local.unloadModel(&r.model.prompt)
	}
	r.call.accept()
	return nil, nil
}

func (r *request) readPrompt() error {
	if err := r.call.readFilteredBody(); err != nil {
		return err
	}
	return r.model.prompt.read(r.stages.prompts, &r.call)
}

// switchModel closes the values of the current model, and opens new ones for the model that can serve the call at this moment.
func (r *request) switchModel() error {
	left := r.model
	r.model = new(modelState)
	r.guard(left.close)
	if err := r.model.prompt.readFallback(r.stages.prompts, &left.prompt, r.past.barred()); err != nil {
		return err
	}
	r.model.booker.open(&r.model.prompt, &r.past)
	return nil
}

// giveUp ends a request that gets no further attempt. noGrant says why it got no backend, and is nil after a final failure.
func (r *request) giveUp(d door, noGrant error) error {
	switch {
	case r.past.isEmpty() && noGrant == router.ErrNoBackend:
		return clientError(&r.model.prompt, noGrant)
	case r.past.isEmpty(), noGrant == errClientGone:
		return noGrant
	}
	r.try.chooseFailure(noGrant)
	return d.deliver(&r.try)
}

// serve runs a door's work on an open request, and closes the request. fail gives the client an error, which may be that of a
// panic. No panic leaves serve.
func (r *request) serve(work func() error, fail func(error)) {
	var err error
	if caught := panics.Catch(func() { err = work() }); caught != nil {
		err = r.stages.env.reportPanic(caught, r.call.client.id)
	}
	if err != nil {
		r.guard(func() { fail(err) })
	}
	r.close()
}

// close gives back all that the request holds, and publishes its record.
func (r *request) close() {
	if p := &r.model.prompt; r.call.record.Attempts == 0 && p.request.Model != "" {
		r.guard(p.recordHashes) // a recording counts a request that no backend has got as demand
	}
	r.guard(r.model.close)
	r.guard(r.call.close)
	if !r.call.dryRun {
		r.guard(func() { r.stages.feedback.publish(&r.call.record, r.call.span) })
	}
}

// guard calls a step of the clean-up, and reports its panic.
func (r *request) guard(cleanUp func()) { r.stages.env.guard(r.call.client.id, cleanUp) }

// close ends the legs, then the grant, then the prompt, since each refers to the next.
func (m *modelState) close() {
	defer m.prompt.close()
	defer m.booker.close()
	m.sender.close()
}
