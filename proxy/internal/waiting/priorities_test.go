package waiting

import (
	"testing"

	"kvca/internal/room"
	"kvca/proxy/internal/queue"
	"kvca/proxy/tenant"
)

func TestFlexRanksLastAndRaisesOnlyALoneTenant(t *testing.T) {
	s := newService(t, 1)
	for name, c := range map[string]struct {
		roster        *tenant.Roster
		before, after room.Priority
	}{
		"no keys file":  {nil, room.Alone, room.First},
		"a later class": {tenant.NewRoster([]*tenant.Tenant{{Name: "a", Class: 9}, {Name: "b"}}), room.Last, room.Last},
		"equal classes": {tenant.NewRoster([]*tenant.Tenant{{Name: "a"}, {Name: "b"}}), room.Equal, room.Equal},
	} {
		s.cfg.Roster = func() *tenant.Roster { return c.roster }
		priority := func(isFlex bool) room.Priority {
			return s.Priorities.priorityOf(&queue.Waiter{Tenant: "a", IsFlex: isFlex}, "m")
		}
		if got, want := [...]room.Priority{priority(false), priority(true), priority(false)}, [...]room.Priority{c.before, room.Last, c.after}; got != want {
			t.Errorf("%s: the ranks before, of and after a flex request are %v, want %v", name, got, want)
		}
	}
}

func TestUsersOfALoneTenantRankAsEqualTenants(t *testing.T) {
	s := newService(t, 1)
	s.cfg.Roster = func() *tenant.Roster { return nil }
	if got := s.Priorities.priorityOf(&queue.Waiter{User: 1}, "m"); got != room.Equal {
		t.Errorf("the priority is %d, want %d", got, room.Equal)
	}
}

func TestStatusJudgesRoomForFlexRequestsOnceThereAreAny(t *testing.T) {
	s := newService(t, 1)
	s.cfg.Roster = func() *tenant.Roster { return nil }
	before := s.Priorities.Last("m")
	s.Priorities.priorityOf(&queue.Waiter{IsFlex: true}, "m")
	if after := s.Priorities.Last("m"); before != room.Alone || after != room.Last {
		t.Errorf("the last priority is %d, and then %d", before, after)
	}
}

func TestStatusJudgesRoomForEndUsersOnceThereAreAny(t *testing.T) {
	s := newService(t, 1)
	s.cfg.Roster = func() *tenant.Roster { return nil }
	want := s.Priorities.priorityOf(&queue.Waiter{User: 1}, "m")
	if got := s.Priorities.Last("m"); got != want {
		t.Errorf("the last priority is %d, want that of the user's request, %d", got, want)
	}
}
