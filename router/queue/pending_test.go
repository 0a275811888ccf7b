package queue

import (
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/router/queue/admission"
)

// admitOn returns the slot of a request on a node of the cluster, whose scheduler is node 0.
func admitOn(t *testing.T, s *queueCluster, node int) *Admission {
	t.Helper()
	slot := new(Admission)
	if _, err := s.nodes[node].Wait(t.Context(), "p", Waiter{Admission: slot}, s.room); err != nil {
		t.Fatal(err)
	}
	return slot
}

// isLastSlotFree reports whether the scheduler would give away a pool's only free slot.
func isLastSlotFree(s *queueCluster) bool {
	slot, ok := s.nodes[0].TryLease("p", "", nil, func() int { return 1 })
	slot.Release()
	return ok
}

func TestAdmissionsThatOverlapDoNotExpireEarly(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(2, 2, time.Millisecond)
		defer s.close(t)
		previous := admitOn(t, s, 1)
		for i := range 20 {
			next := admitOn(t, s, 1)
			previous.Release()
			previous = next
			time.Sleep(admission.GrantTimeout / 10)
			if isLastSlotFree(s) {
				t.Errorf("the slot of request %d is given away before its booking", i)
			}
		}
		previous.Release()
		time.Sleep(admission.GrantTimeout / 10)
		if !isLastSlotFree(s) {
			t.Error("a slot stays taken after the last booking")
		}
	})
}

func TestLateBookingEndsNoOtherAdmission(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		s := newQueueCluster(2, 2, time.Millisecond)
		defer s.close(t)
		late := admitOn(t, s, 1)
		time.Sleep(admission.GrantTimeout)
		defer admitOn(t, s, 1).Release()
		late.Release()
		time.Sleep(admission.GrantTimeout / 10)
		if isLastSlotFree(s) {
			t.Error("the second request's slot is given away before its booking")
		}
	})
}
