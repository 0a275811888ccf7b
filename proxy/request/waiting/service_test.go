//go:build unix

package waiting

import (
	"context"
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/query"
)

// leavesWhenAdmitted is a request that is aborted at the moment of its admission.
type leavesWhenAdmitted struct {
	benchRequest
	wasAdmitted bool
}

func (r *leavesWhenAdmitted) MustLeave() bool {
	for _, u := range r.service.cfg.Queue.Usage()["m"] {
		r.wasAdmitted = r.wasAdmitted || u.Held > 0
	}
	return r.wasAdmitted
}

func TestRequestThatLeavesAsItIsAdmittedEndsItsLease(t *testing.T) {
	s := newService(t, 1)
	s.Apply(Settings{MaxActive: 4})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range 30 { // it may notice the abort before or after the queue has returned
		_, err := s.Take(ctx, &leavesWhenAdmitted{benchRequest: benchRequest{service: s, tenant: "0"}}, Needs{Room: true}, new(Wait))
		if usage := s.cfg.Queue.Usage(); err != ErrLeave || len(usage) > 0 {
			t.Fatalf("got %v and the leases %v, want ErrLeave and none", err, usage)
		}
	}
}

func TestRetryKeepsItsPoolWhileAnotherEngineIsDown(t *testing.T) {
	s := newService(t, 5)
	s.Apply(Settings{MaxActive: 4})
	all := s.cfg.Fleet.All()
	poolOf := func(avoidsDown bool) string {
		return s.poolOf("m", s.cfg.Router.Choices(&query.Request{Tried: all[:1]}, all), avoidsDown).except
	}
	before := poolOf(false)
	all[1].SetStanding(fleet.Unhealthy)
	if after, avoiding := poolOf(false), poolOf(true); before != "\n0" || after != before || avoiding != "\n0\n1" {
		t.Errorf("its pool leaves out %q, then %q, and %q if it avoids what is down", before, after, avoiding)
	}
}
