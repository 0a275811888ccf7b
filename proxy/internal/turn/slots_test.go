package turn

import (
	"context"
	"testing"
	"time"

	"kvca/bench/simtest"
	"kvca/router"
)

// lateReport is a request whose node hears late that a slot beside the reserved ones is free.
type lateReport struct {
	Request
	heard       time.Time
	tookReserve bool
}

func (r *lateReport) Book(_ context.Context, terms Terms) error {
	switch {
	case !time.Now().Before(r.heard):
	case len(terms.Reserved) == 0:
		r.tookReserve = true
	default:
		return new(router.FullError)
	}
	return nil
}

func TestAdmittedRequestTakesAReservedSlotOnlyIfNoOtherIsReported(t *testing.T) {
	for delay, want := range map[time.Duration]bool{0: false, 25 * time.Millisecond: false, time.Second: true} {
		simtest.Test(t, func(t *testing.T) {
			r := &lateReport{heard: time.Now().Add(delay)}
			w := waiter{request: r, Wait: new(Wait)}
			err := w.bookWithPauses(t.Context(), Terms{Reserved: make([]*router.Backend, 1)})
			if err != nil || r.tookReserve != want {
				t.Errorf("with a report after %v: error %v, took the reserve: %t", delay, err, r.tookReserve)
			}
		})
	}
}
