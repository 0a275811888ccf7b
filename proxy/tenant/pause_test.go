package tenant

import (
	"testing"

	"kvca/state/quota"
)

func bigRequest() Request {
	return Request{Tenant: limited(), Model: "big", Tokens: Tokens{Total: 100}}
}

func TestPausedPermitLeavesOnlyConcurrencyLimits(t *testing.T) {
	q := newCountingQuotas()
	l, model := NewLimiter(q, nil), quota.ModelKey("acme", "big")
	first, _ := admit(l, limited(), "big", 100)
	second, _ := admit(l, limited(), "big", 100)
	first.Pause()
	second.Pause() // exceeds the limit of one
	if q.inFlight[model] != 1 || q.inFlight["acme"] != 2 {
		t.Errorf("%v requests count, want one for the model and both for the tenant's rate", q.inFlight)
	}
	if !first.Resume(t.Context(), bigRequest) {
		t.Fatal("the request is not admitted again")
	}
	second.Pause()
	second.Pause()
	if q.inFlight[model] != 1 {
		t.Errorf("%v requests count, want the second one paused once the first has resumed", q.inFlight)
	}
	if !second.Resume(t.Context(), bigRequest) {
		t.Fatal("the request is not admitted again")
	}
	if q.inFlight[model] != 2 || q.requests[model] != 2 || q.tokens[model] != 200 || len(l.paused.byKey) > 0 {
		t.Errorf("after the pause: %+v, and %v are paused; want each request booked once", q, l.paused.byKey)
	}
}

func TestPermitThatCannotResumeBooksNothing(t *testing.T) {
	q := newCountingQuotas()
	l, model := NewLimiter(q, nil), quota.ModelKey("acme", "big")
	p, _ := admit(l, limited(), "big", 100)
	p.Pause()
	q.refuse = model
	if p.Resume(t.Context(), bigRequest) {
		t.Error("the request has passed a limit that is reached")
	}
	p.Close()
	if q.inFlight[model] != 0 || q.inFlight["acme"] != 0 || len(l.paused.byKey) > 0 {
		t.Errorf("%v requests count, and %v are paused", q.inFlight, l.paused.byKey)
	}
}
