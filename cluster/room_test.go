package cluster

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"kvca/router/fleet"
	"kvca/router/ticket"
)

func TestNodesThatRouteAtOnceDoNotOverfillAnEnginesMemory(t *testing.T) {
	inBubble(t, 132, func(w *world) {
		const requests, fitting = 30, 4
		fronts, bytes := w.startFronts(3, 1, 100*time.Microsecond), w.newPrompt(64).Bytes
		for _, f := range fronts {
			f.router.SetMaxActive(fleet.AutoMaxActive)
			f.members[0].Describe(fleet.Capacity{GPUTokens: int(fitting * bytes / 4)})
		}
		tickets := make(chan *ticket.Ticket, requests)
		var all sync.WaitGroup
		for i := range requests {
			f, req := fronts[i%3], w.newPrompt(64)
			req.NeedsSlot = true
			all.Go(func() {
				if ticket, err := f.router.Route(context.Background(), req, f.members); err == nil {
					tickets <- ticket
				}
			})
		}
		all.Wait()
		close(tickets)
		allSee := func(want int64) func() string {
			return func() string {
				for _, f := range fronts {
					if got := f.c.Loads().Occupancy(0).Prompts; got != want {
						return fmt.Sprintf("%s sees %d bytes, want %d", f.Name, got, want)
					}
				}
				return ""
			}
		}
		w.Eventually("a full memory", 100*time.Millisecond, allSee(fitting*bytes))
		for ticket := range tickets {
			ticket.Close()
		}
		w.Eventually("an empty memory", 100*time.Millisecond, allSee(0))
	})
}

func TestPeersSeePendingSequencesAndTheirRank(t *testing.T) {
	inBubble(t, 133, func(w *world) {
		fronts := w.startFronts(2, 1, 100*time.Microsecond)
		f, req := fronts[0], w.newPrompt(64)
		f.router.SetMaxActive(fleet.AutoMaxActive)
		f.members[0].SetRanks(0, []int64{9, 9, 0})
		req.Sequences = 3
		ticket, err := f.router.Route(context.Background(), req, f.members)
		if err != nil {
			t.Error(err)
			return
		}
		defer ticket.Close()
		ticket.ChooseRank(req)
		peerSees := func(sequences int64, ranks uint64) func() string {
			return func() string {
				if o := fronts[1].c.Loads().Occupancy(0); o.PendingSequences != sequences || o.PrefillingRanks != ranks {
					return fmt.Sprintf("the peer sees %+v", o)
				}
				return ""
			}
		}
		w.Eventually("a pending prompt", 100*time.Millisecond, peerSees(3, 0b100))
		ticket.Begin()
		w.Eventually("its end", 100*time.Millisecond, peerSees(0, 0))
	})
}
