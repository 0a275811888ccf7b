package cluster

import (
	"context"
	"math"
	"testing"
	"time"

	"kvca/state"
)

func TestCompleteReportOfAPeerCountsItsRequestOnce(t *testing.T) {
	inBubble(t, 133, func(w *world) {
		fronts := w.startFronts(2, 1, 100*time.Microsecond)
		sender, observer := fronts[0], fronts[1]
		req := w.newPrompt(64)
		ticket, err := sender.router.Route(context.Background(), req, sender.members)
		if err != nil {
			t.Fatal(err)
		}
		defer ticket.Close()
		time.Sleep(time.Second)
		loads, now := observer.c.Loads(), observer.c.cfg.Now
		before := loads.Totals(0, now())
		time.Sleep(9 * time.Second)
		sender.c.peers.get(observer.Name).needsSubtotals.Store(true)
		time.Sleep(time.Second)
		after := loads.Totals(0, now())
		if after.Novel != req.Bytes {
			t.Errorf("a prefill of %d bytes counts %d", req.Bytes, after.Novel)
		}
		contextBytes := loads.BackendLoads(nil, []state.BackendNumber{0})[0].ContextBytes
		if seconds := (after.ContextSeconds - before.ContextSeconds) / float64(contextBytes); math.Round(seconds) != 10 {
			t.Errorf("the context counts for %v s, want 10", seconds)
		}
	})
}
