package backend

import (
	"testing"
	"time"

	"kvca/bench/simtest"
)

func TestDemandFallsToZeroAMinuteAfterTheLastRequest(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		p := new(Pool)
		p.SetSourceModels(map[string]bool{"m": true})
		want := func(requests int64) {
			t.Helper()
			if got := p.Demands(); got["m"] != requests || len(got) != 1 {
				t.Errorf("demands %v, want only %d for m", got, requests)
			}
		}
		open := []*Demand{p.BeginDemand("m"), p.BeginDemand("m"), p.BeginDemand("unknown")}
		time.Sleep(time.Hour)
		want(2)
		for _, d := range open {
			d.End()
		}
		time.Sleep(demandHold - time.Second)
		want(1)
		time.Sleep(time.Second)
		want(0)
		p.SetSourceModels(nil)
		if got := p.Demands(); len(got) > 0 {
			t.Errorf("a forgotten model has demand: %v", got)
		}
	})
}
