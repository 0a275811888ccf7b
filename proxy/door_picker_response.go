package proxy

import (
	"context"
	"slices"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"kvca/proxy/backend"
	"kvca/proxy/internal/relay"
)

// awaitResponse waits for the response's headers, moves the ticket to the backend that sent them, and
// learns from them.
func (d *pickerDoor) awaitResponse(ctx context.Context, t *relay.Try, offered []*backend.Backend) {
	o := &t.Outcome
	b, wait := offered[0], ctx
	watch := b.Delegate(ctx)
	defer watch.Close()
	if len(offered) == 1 { // else the data plane may have left a lost backend for the next
		limited, cancel := b.LimitHeaderWait(watch.Context())
		defer cancel()
		wait = limited
	}
	var served string
	sentAt := time.Now()
	if o.Response, served, o.Err = d.plane.AwaitResponse(wait); o.Err == nil {
		if served != "" && served != b.PlainAddress() {
			b.ReportSkipped(t.Call.Client.CredentialScope())
			b = d.followDataPlane(ctx, t, b, served)
		}
		watch := b.Delegate(ctx) // ends with the body
		watch.SetBody(o.Response, d.plane.ResponseBody(watch.Context()))
	}
	o.Classify(b)
	if !d.moved { // else the data plane has spent some of the time elsewhere
		o.Took = time.Since(sentAt)
	}
	d.noteResponse(t)
}

// followDataPlane moves the reservation to the backend at the address that has served the request, and returns that backend. If there
// is none, it only releases the reservation, and returns the picked backend.
func (d *pickerDoor) followDataPlane(ctx context.Context, t *relay.Try, picked *backend.Backend, address string) *backend.Backend {
	d.moved = true
	var served *backend.Backend
	all := t.Call.Env.Pool.Backends()
	if i := slices.IndexFunc(all, func(b *backend.Backend) bool { return b.PlainAddress() == address }); i >= 0 {
		served = all[i]
		served.ReportReached(t.Call.Client.CredentialScope())
		t.CountAttempt()
	}
	if d.request.model.booker.MoveReservation(ctx, served) {
		return served
	}
	return picked
}

// noteResponse learns from an outcome what the HTTP door would, as far as it is the backend's own.
func (d *pickerDoor) noteResponse(t *relay.Try) {
	o := &t.Outcome
	var failure backend.Failure
	if failure, d.foreign = d.foreignResponse(t); d.foreign {
		o.Failure, o.Cause = failure, backend.UnknownCause
		o.EndSpan(t.Call.Span)
	} else {
		t.Feedback.NoteOutcome(o)
		t.Feedback.NoteCause(o)
	}
	if t.Feedback.HasUnknownSource() {
		o.Source = nil
	}
	if d.routePath != "" && o.Status()/100 == 2 && !t.Call.Client.Endpoint.HasResponseID {
		d.servedPaths.Add(d.routePath, struct{}{})
	}
}

// foreignResponse reports whether a response is not the backend's answer to the request's endpoint, and
// which failure of the backend it shows nevertheless.
func (d *pickerDoor) foreignResponse(t *relay.Try) (failure backend.Failure, foreign bool) {
	o := &t.Outcome
	switch {
	case o.Response == nil:
		return backend.NoFailure, false
	case t.Feedback.HasUnknownSource(), d.routePath != "" && backend.LacksPath(o.Response) && !d.servedPaths.Contains(d.routePath):
		return backend.NoFailure, true
	}
	return dataPlanesAnswer(o.Response)
}

// maxServedPaths bounds servedPaths. The least recently served is forgotten first.
const maxServedPaths = 1024

// servedPaths holds the whole paths, route prefix included, that an engine has answered with success.
// Only for those does a 404 show that an engine lacks the endpoint: any other prefix may be a client's
// mistake that no route removes.
type servedPaths = lru.Cache[string, struct{}]

func newServedPaths() *servedPaths {
	paths, _ := lru.New[string, struct{}](maxServedPaths) // fails only for a size below one
	return paths
}
