//go:build unix

package waiting

import (
	"context"
	"testing"
	"time"

	"kvca/router"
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
	for range 30 { // chance decides whether it notices before or after the queue has returned
		_, err := s.Take(ctx, &leavesWhenAdmitted{benchRequest: benchRequest{service: s, tenant: "0"}}, Needs{Room: true}, new(Wait))
		if usage := s.cfg.Queue.Usage(); err != ErrLeave || len(usage) > 0 {
			t.Fatalf("got %v and the leases %v, want ErrLeave and none", err, usage)
		}
	}
}

func TestSchedulerDeclinesAPeerThatFindsOtherRoom(t *testing.T) {
	for name, change := range map[string]func(*Service){
		"an unhealthy engine": func(s *Service) { s.cfg.Fleet.All()[1].SetStanding(router.Unhealthy) },
		"auto":                func(s *Service) { s.Apply(Settings{MaxActive: router.AutoMaxActive}) },
	} {
		s := newService(t, 3)
		ofPeer := s.cfg.Fleet.Fingerprint("m") // as earlier releases send it too
		_, before := s.RoomForPeer("m", ofPeer)
		change(s)
		if _, after := s.RoomForPeer("m", ofPeer); !before || after {
			t.Errorf("%s: it schedules the peer before: %t, and after: %t", name, before, after)
		}
	}
}

func TestEarlierReleasesScheduleNoWaiterForAModelsOwnSlots(t *testing.T) {
	s := newService(t, 2)
	s.cfg.Fleet.All()[1].Describe(router.Capacity{SlotsPerModel: true})
	own, earlier := s.viewOf(Pool{Model: "m"}).withHealth(), s.cfg.Fleet.Fingerprint("m")
	if own == earlier || !(fleet{s}).Matches("m", own) || !(fleet{s}).Matches("m", earlier) {
		t.Errorf("the fingerprints are %x and %x: want different ones, which this node both takes", own, earlier)
	}
}

func TestRetryKeepsItsPoolWhileAnotherEngineIsDown(t *testing.T) {
	s := newService(t, 5)
	s.Apply(Settings{MaxActive: 4})
	all := s.cfg.Fleet.All()
	poolOf := func(avoidsDown bool) string {
		return s.poolOf("m", s.cfg.Router.Choices(&router.Request{Tried: all[:1]}, all), avoidsDown).except
	}
	before := poolOf(false)
	all[1].SetStanding(router.Unhealthy)
	if after, avoiding := poolOf(false), poolOf(true); before != "\n0" || after != before || avoiding != "\n0\n1" {
		t.Errorf("its pool leaves out %q, then %q, and %q if it avoids what is down", before, after, avoiding)
	}
}
