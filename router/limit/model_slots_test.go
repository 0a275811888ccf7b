package limit_test

import (
	"testing"

	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/room"
	"kvca/router/routertest"
	"kvca/state/cbr"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// slotsPerModel returns the capacity of an Ollama, which has separate slots for each model.
func slotsPerModel(slots int, loaded ...string) fleet.Capacity {
	c := routertest.SlotCache(slots)
	c.Slots.From = fleet.FromConfig
	c.SlotsPerModel = true
	c.Loaded = fleet.Sourced[[]string]{Value: loaded, From: fleet.FromEngine}
	return c
}

func ofOtherModel() *query.Request {
	req := routertest.NeedingSlot("hello")
	req.Model = "other"
	return req
}

func TestPeersRequestTakesASlotOfEachModelUnlessItsModelIsKnown(t *testing.T) {
	for _, most := range []int{fleet.AutoMaxActive, 4} {
		for told, wantFull := range map[string]bool{"": true, "m": true, "other": false} {
			g := routertest.New(t, 1, nil)
			g.SetMaxActive(most)
			g.DescribeAll(slotsPerModel(1, "m", "other"))
			const peer = ledger.Self + 1
			number := g.Members[0].Number
			g.Ledger.SetRole(number, ledger.Follower)
			g.Ledger.SetPeerLoad(peer, number, ledger.Load{Active: 1})
			if told != "" {
				g.Ledger.SetPeerMemory(peer, number, ledger.Memory{Models: &ledger.ModelLoads{{Key: ring.Key(told), Requests: 1}}})
			}
			if isFull := g.FullError(routertest.NeedingSlot("hi")) != nil; isFull != wantFull {
				t.Errorf("under %d, beside a request of %q: full is %v", most, told, isFull)
			}
			g.Ledger.ClearPeerLoads(peer)
			if left := g.Ledger.Occupancy(number).Models; left != nil {
				t.Errorf("%v is left", left)
			}
		}
	}
}

func TestInputsOfAnotherModelTakeNoSlots(t *testing.T) {
	g, other := routertest.NewAuto(t, 1), ofOtherModel()
	g.DescribeAll(slotsPerModel(2, "m", "other"))
	other.Sequences = 8
	g.Decoding(other)
	if _, free := g.ModelSlots("m", g.Members, fleet.AutoMaxActive); free != room.Units {
		t.Errorf("%d units are free", free)
	}
}

func TestBackendIsFullOnceOneOfItsModelsIs(t *testing.T) {
	g := routertest.NewAuto(t, 1)
	g.DescribeAll(slotsPerModel(2, "m", "other"))
	g.Decoding(ofOtherModel())
	for _, want := range []bool{false, true} {
		g.Decoding(routertest.NeedingSlot("hi"))
		if s := g.Fleet.RoomStatus(g.Members[0], room.Alone); s.Full != want {
			t.Errorf("got %+v, want full to be %v", s, want)
		}
	}
}

func TestRequestGoesWhereItsOwnModelHasASlot(t *testing.T) {
	g := routertest.New(t, 2, nil)
	g.DescribeAll(slotsPerModel(1, "m", "other"))
	g.Start(ofOtherModel(), g.Members[0])
	g.Start(ofOtherModel(), g.Members[0])
	g.Start(routertest.NeedingSlot("hi"), g.Members[1])
	if got := g.Serve(routertest.Request(cbr.Bootstrap, "a question")); got != "a" {
		t.Errorf("it waits on %s", got)
	}
}
