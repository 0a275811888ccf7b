package backend

import (
	"testing"
	"time"

	"kvca/router"
)

func TestLostTransfersPauseAPrefillEngine(t *testing.T) {
	inFleet(t, 1, PoolConfig{}, func(t *testing.T, f *fleet) {
		if err := f.Change(Config{ID: "a", URL: "http://a:80", Role: "prefill"}); err != nil {
			t.Fatal(err)
		}
		b := f.backend("a")
		for i, step := range []struct {
			transfers string // + arrives, - is lost
			wait      time.Duration
			paused    bool
		}{
			{"----+----", 0, false},
			{"-", transferPause - time.Second, true},
			{"", transferPause, false},
			{"-", 0, true},
			{"+-", 0, false},
		} {
			for _, c := range step.transfers {
				b.ReportTransfer(c == '+')
			}
			time.Sleep(step.wait)
			role, transfer := b.Facts().Role()
			if role != router.RolePrefill || (transfer.Group == "") != step.paused || b.Status().TransfersPaused != step.paused {
				t.Errorf("step %d: role %v with %+v, want paused %t", i, role, transfer, step.paused)
			}
		}
	})
}
