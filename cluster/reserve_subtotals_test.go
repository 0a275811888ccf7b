package cluster

import (
	"testing"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/ring"
)

func TestEveryNodeKnowsTheContextsOfABackend(t *testing.T) {
	inBubble(t, 131, func(w *world) {
		fronts := w.startFronts(3, 1, 100*time.Microsecond)
		all := func(want ledger.Batch) func() string {
			return func() string {
				for _, f := range fronts {
					if f.c.Loads().BackendLoads(nil, []state.BackendNumber{0})[0].Batch != want {
						return f.Name + " has another batch"
					}
				}
				return ""
			}
		}
		req := w.newPrompt(64)
		req.MaxOutputTokens = 10 // half of them, at four bytes each, count as context
		first, second := fronts[0].route(req, fronts[0].members), fronts[1].route(req, fronts[1].members)
		w.Eventually("both contexts", 100*time.Millisecond, all(ledger.Batch{Requests: 2, ContextBytes: 2 * (req.Bytes + 20)}))
		first.Close()
		second.Close()
		w.Eventually("no context", 100*time.Millisecond, all(ledger.Batch{}))
	})
}

func TestSubtotalsCountOnlyWithTheirBatches(t *testing.T) {
	load, batch := ledger.Load{Novel: 100, Active: 2}, ledger.Batch{Requests: 2, ContextBytes: 9000}
	head := wire.AppendFigure(wire.AppendSubtotals(nil, false, 1), &wire.Figure{Key: ring.Key(backendID(0)), Load: load})
	current := wire.AppendBatch(head[:len(head):len(head)], batch)
	n := newSteppedCluster(t).nodes[0]
	n.cfg.Ledger.SetRole(0, ledger.Follower)
	for _, c := range []struct {
		name  string
		frame []byte
		want  ledger.Batch
	}{
		{"with batches", current, batch},
		{"without batches", head, batch},
		{"cut off in a batch", current[:len(current)-1], batch},
	} {
		n.Deliver("n1", wire.Subtotals, c.frame)
		if got := n.Loads().BackendLoads(nil, []state.BackendNumber{0})[0]; got.Load != load || got.Batch != c.want {
			t.Errorf("%s: %+v, want %+v and %+v", c.name, got, load, c.want)
		}
	}
}

func TestSubtotalsCountWithAndWithoutModels(t *testing.T) {
	head := wire.AppendFigure(wire.AppendSubtotals(nil, false, 1), &wire.Figure{Key: ring.Key(backendID(0))})
	memory := ledger.Memory{Prompts: 7}
	head = wire.AppendPrefills(wire.AppendMemory(wire.AppendBatch(head, ledger.Batch{}), memory), memory)
	current := wire.AppendModels(head[:len(head):len(head)], &ledger.ModelLoads{{Key: 1, Requests: 2}})
	n := newSteppedCluster(t).nodes[0]
	for _, c := range []struct {
		name  string
		frame []byte
		want  int64
	}{{"with models", current, 2}, {"without models", head, 0}, {"cut off in a model", current[:len(current)-1], 0}} {
		n.Deliver("n1", wire.Subtotals, c.frame)
		if got := n.cfg.Ledger.Occupancy(0); got.Prompts != 7 || got.Models.Except(0).Requests != c.want {
			t.Errorf("%s: %+v, want %d requests of known models", c.name, got, c.want)
		}
	}
}

func TestSubtotalsCountWithAndWithoutWindows(t *testing.T) {
	n := newSteppedCluster(t).nodes[0]
	book := n.cfg.Ledger
	memory := ledger.Memory{Prompts: 7, Windows: ledger.Windows{Prompts: 5, Answers: 3}}
	order := ledger.Order{ID: ledger.ID{1}, Candidates: []ledger.Candidate{{}}}
	book.Reserve(&order)
	book.SetMemory(order.ID, memory)
	frame := n.Loads().encodeSubtotals(book.Changes(nil), false)
	head := frame[:len(frame)-len(wire.AppendWindows(nil, memory.Windows))]
	for _, c := range []struct {
		name  string
		frame []byte
		want  ledger.Windows // including the node's own
	}{{"with windows", frame, ledger.Windows{Prompts: 10, Answers: 6}}, {"without windows", head, memory.Windows}} {
		n.Deliver("n1", wire.Subtotals, c.frame)
		if got := book.Occupancy(0); got.Prompts != 14 || got.Windows != c.want {
			t.Errorf("%s: %+v, want the windows %+v", c.name, got, c.want)
		}
	}
}

// The reservation begins and ends between two periodic reports of the node's reservations, which
// are both empty.
func TestReleaseThatAFullLaneDropsReachesTheOwner(t *testing.T) {
	inBubble(t, 132, func(w *world) {
		w.start(2, 1, nil)
		w.Eventually("together", 5*time.Second, w.together)
		n := w.Nodes[0]
		if n.c.loads.owners.view.Load().peer(n.fleet.number(backendID(0))) == nil {
			n = w.Nodes[1]
		}
		toOwner := n.c.peers.all()[0].connected()
		for range 5 { // the periodic repair may hide a single loss by chance
			time.Sleep(2*heldEvery + time.Second)
			n.reserve(1, 0)
			time.Sleep(20 * time.Millisecond)
			toOwner.Hold()
			const unknownKind = 200
			for size := 32 << 10; size > 0; size /= 2 {
				for toOwner.Send(link.Urgent, unknownKind, make([]byte, size-1)) {
				}
			}
			n.release(0)
			time.Sleep(20 * time.Millisecond)
			toOwner.Flush()
			w.Eventually("no load", heldEvery+time.Second/2, func() string { return w.loadsAgree(1) })
		}
	})
}
