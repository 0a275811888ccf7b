//go:build unix

package waiting

import (
	"slices"
	"testing"

	"kvca/router/fleet"
	"kvca/router/queue"
	"kvca/state/queuemsg"
	"kvca/state/ring"
)

func keysOf(ids ...string) (keys []uint64) {
	for _, id := range ids {
		keys = append(keys, ring.Key(id))
	}
	return keys
}

func TestListHasTheEnginesThatWouldGetARequest(t *testing.T) {
	s := newService(t, 2)
	s.Apply(Settings{MaxActive: 4})
	lists, all := engineLists{Service: s}, s.cfg.Fleet.All()
	all[1].SetStanding(fleet.Unhealthy)
	if got := lists.List("m"); !slices.Equal(got.Usable, keysOf("0")) || !slices.Equal(got.Down, keysOf("1")) {
		t.Errorf("with one engine down: %+v", got)
	}
	all[0].SetStanding(fleet.Unhealthy)
	if got := lists.List("m"); !slices.Equal(got.Usable, keysOf("0", "1")) {
		t.Errorf("with only last resorts: %+v", got)
	}
}

func TestSchedulerNeedsTheSameKindOfLimitAndAnEngine(t *testing.T) {
	s := newService(t, 2)
	s.Apply(Settings{MaxActive: 4})
	requests, places := engineLists{Service: s}, engineLists{Service: s, isForPlaces: true}
	for name, c := range map[string]struct{ got, want bool }{
		"the same":               {requests.CanSchedule("m", queuemsg.SlotLimit), true},
		"auto":                   {requests.CanSchedule("m", queuemsg.AutoLimit), false},
		"another model":          {requests.CanSchedule("other", queuemsg.SlotLimit), false},
		"all engines left out":   {requests.CanSchedule("m\n\n0\n1", queuemsg.SlotLimit), false},
		"without --session-wait": {places.CanSchedule(placePoolPrefix+"m", queuemsg.PlaceLimit), false},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %t, want %t", name, c.got, c.want)
		}
	}
}

func TestSubsetOfPrefillAndDecodeEnginesCanServeARequest(t *testing.T) {
	s := newService(t, 4)
	s.Apply(Settings{MaxActive: fleet.AutoMaxActive})
	for i, b := range s.cfg.Fleet.All() {
		b.SetRole([]fleet.Role{fleet.RolePrefill, fleet.RoleDecode}[i/2], fleet.Transfer{Group: "x", Required: true})
	}
	for name, c := range map[string]struct {
		ids                  []string
		isExtra, isForPlaces bool
		want                 string
	}{
		"an extra decode engine":            {ids: []string{"3"}, isExtra: true, want: "301"},
		"an extra prefill engine":           {ids: []string{"0"}, isExtra: true, want: "023"},
		"an extra pair":                     {ids: []string{"0", "3"}, isExtra: true, want: "03"},
		"a peer without decode engines":     {ids: []string{"2", "3"}},
		"places on an extra decode engine":  {ids: []string{"3"}, isExtra: true, isForPlaces: true},
		"places without one prefill engine": {ids: []string{"0"}, isForPlaces: true, want: "1"},
	} {
		got := ""
		for _, b := range (engineLists{s, c.isForPlaces}).backendsIn(Pool{Model: "m"}, queue.NewSubset("m", keysOf(c.ids...), c.isExtra)) {
			got += b.ID
		}
		if got != c.want {
			t.Errorf("%s: got the engines %q, want %q", name, got, c.want)
		}
	}
}
