package waiting

import (
	"testing"
	"time"

	"kvca/proxy/tenant"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue"
	"kvca/router/queue/fairness"
	"kvca/router/queue/room"
)

func arrive(s *Service, described *queue.Waiter) room.Priority {
	s.Priorities.note(described, "m")
	return s.Priorities.priorityOf(described, "m")
}

func TestFlexRanksLastAndPromotesOnlyASingleTenant(t *testing.T) {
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
			return arrive(s, &queue.Waiter{Tenant: "a", IsFlex: isFlex})
		}
		if got, want := [...]room.Priority{priority(false), priority(true), priority(false)}, [...]room.Priority{c.before, room.Last, c.after}; got != want {
			t.Errorf("%s: the ranks before, of and after a flex request are %v, want %v", name, got, want)
		}
	}
}

func TestSingleTenantGetsEqualPriorityOnlyWithASecondUser(t *testing.T) {
	for name, c := range map[string]struct {
		users []uint64
		want  room.Priority
	}{
		"no name":               {[]uint64{0, 0}, room.Alone},
		"one name":              {[]uint64{1, 1}, room.Alone},
		"two names":             {[]uint64{1, 2}, room.Equal},
		"no name beside a name": {[]uint64{1, 0}, room.Equal},
		"the first user again":  {[]uint64{0, 1, 0}, room.Equal},
	} {
		s := newService(t, 1)
		s.cfg.Roster = func() *tenant.Roster { return nil }
		var got room.Priority
		for _, user := range c.users {
			got = arrive(s, &queue.Waiter{User: user})
		}
		if shown := s.Priorities.Last("m"); got != c.want || shown != c.want {
			t.Errorf("%s: the last request has priority %d, and status judges by %d, want %d", name, got, shown, c.want)
		}
	}
}

func TestTwoKeysOfASingleTenantCompete(t *testing.T) {
	s := newService(t, 1)
	s.cfg.Roster = func() *tenant.Roster { return nil }
	if first, second := arrive(s, &queue.Waiter{Person: 1}), arrive(s, &queue.Waiter{Person: 2}); first != room.Alone || second != room.Equal {
		t.Errorf("the priorities are %d and %d, so the first key could fill the engines' own queues", first, second)
	}
}

func TestStatusUsesTheLastPriorityOnceThereAreFlexRequests(t *testing.T) {
	s := newService(t, 1)
	s.cfg.Roster = func() *tenant.Roster { return nil }
	before := s.Priorities.Last("m")
	arrive(s, &queue.Waiter{IsFlex: true})
	if after := s.Priorities.Last("m"); before != room.Alone || after != room.Last {
		t.Errorf("the last priority is %d, and then %d", before, after)
	}
}

func TestRequestHasItsTenantsGoalOrElseTheCommonOne(t *testing.T) {
	const own, common = time.Second, 80 * time.Millisecond
	s := newService(t, 1)
	roster := tenant.NewRoster([]*tenant.Tenant{{Name: "with", TimePerToken: own}, {Name: "without"}})
	s.cfg.Roster = func() *tenant.Roster { return roster }
	s.Apply(Settings{MaxActive: fleet.AutoMaxActive, TimePerToken: common})
	for name, want := range map[string]time.Duration{"with": own, "without": common, "": common} {
		q := query.Request{Model: "m"}
		s.SetPriority(&q, &queue.Waiter{Tenant: name}, fairness.Identity{})
		if q.TimePerToken != want {
			t.Errorf("tenant %q: got %v, want %v", name, q.TimePerToken, want)
		}
	}
}
