package clusterstatus

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvca/proxy/status/accounting"
	"kvca/proxy/tenant"
)

func rankedTenants() *Sources {
	return &Sources{Allows: (*tenant.Tenant).Allows, Roster: tenant.NewRoster([]*tenant.Tenant{
		{Name: "elsewhere", Class: 0, Models: []string{"other"}},
		{Name: "chat", Class: 1, TimePerToken: time.Second},
		{Name: "agents", Class: 5},
		{Name: "batch", Class: 9},
	})}
}

func TestWaitIsOnlyANoteForALowerPriorityThatMakesProgress(t *testing.T) {
	type row = accounting.Row
	const note, warning = "Note: 52 requests of a lower priority waiting for capacity, for up to 130 s: ", "Warning: 52 requests waiting, for up to 130 s: "
	for name, c := range map[string]struct {
		waiter       row
		beside, want string
	}{
		"a batch that runs":    {row{Name: "batch", Running: 1}, "chat", note + "batch"},
		"a batch with answers": {row{Name: "batch", Requests: 1}, "chat", note + "batch"},
		"a batch that starves": {row{Name: "batch", Requests: 2, Refused: 2}, "chat", warning + "batch"},
		"a batch at night":     {row{Name: "batch", Running: 1}, "elsewhere", note + "batch"},
		"no model in common":   {row{Name: "agents", Running: 1}, "elsewhere", warning + "agents"},
		"the highest in use":   {row{Name: "agents", Running: 1}, "batch", warning + "agents"},
		"flex that runs":       {row{Name: "chat", Flex: accounting.Flex{Waiting: 52, Running: 1}}, "batch", note + "chat (flex)"},
		"flex that starves":    {row{Name: "chat", Running: 9, Flex: accounting.Flex{Waiting: 52}}, "batch", warning + "chat"},
		"chats beside flex": {
			row{Name: "chat", Flex: accounting.Flex{Waiting: 50, Answered: 1, OthersLongestWait: 12}}, "batch", "Warning: 2 requests waiting, for up to 12 s: chat",
		},
	} {
		s := calmStatus()
		s.Usage.Tenants = []row{c.waiter, {Name: c.beside, Requests: 5}}
		waitFor(130)(s)
		rankedTenants().markLowerPriorities(s.Usage)
		if got := Summarize(s).Problems; len(got) != 1 || got[0].String() != c.want {
			t.Errorf("%s: got %v, want %s", name, got, c.want)
		}
	}
}

func TestOverloadIsNotBlamedOnHigherPrioritiesThatHoldLittle(t *testing.T) {
	s := calmStatus()
	s.Usage.Tenants = []accounting.Row{{Name: "agents", Running: 97, RoomShare: new(.97)}, {Name: "chat", Running: 3, RoomShare: new(.03)}}
	waitFor(130)(s)
	rankedTenants().markLowerPriorities(s.Usage)
	if got := fmt.Sprint(Summarize(s).Problems); strings.Contains(got, "behind") || !strings.Contains(got, "waiting for capacity") {
		t.Errorf("got %s", got)
	}
}

func TestPacesHaveGoalsAndOnlyTheLowestPriorityIsABatch(t *testing.T) {
	for _, name := range []string{"chat", "agents", "batch", accounting.NoTenant} {
		p := rankedTenants().paces([]accounting.Pace{{Pair: accounting.Pair{Tenant: name, Model: "m"}}})[0]
		if p.IsBatch != (name == "batch") || (p.Goal == time.Second) != (name == "chat") {
			t.Errorf("got %+v", p)
		}
	}
}

func TestCommonGoalIsForAllWithoutTheirOwnExceptTheBatch(t *testing.T) {
	s := rankedTenants()
	s.TimePerToken = 80 * time.Millisecond
	for name, want := range map[string]time.Duration{"chat": time.Second, "agents": s.TimePerToken, accounting.NoTenant: s.TimePerToken, "batch": 0} {
		p := s.paces([]accounting.Pace{{Pair: accounting.Pair{Tenant: name, Model: "m"}}})[0]
		if p.Goal != want || p.HasOwnGoal != (name == "chat") {
			t.Errorf("got %+v, want the goal %v", p, want)
		}
	}
}

func TestShareAndEntitlementAreFractionsOfAModelsUsage(t *testing.T) {
	for name, c := range map[string]struct {
		chat     accounting.Row
		reserved int
		want     string
	}{
		"a chat passes through the queue": {accounting.Row{Running: 2}, 0, "20/20 40/60 40/20 "},
		"chats wait":                      {accounting.Row{Running: 2, Waiting: 4}, 0, "20/60 40/30 40/10 "},
		"flex requests wait":              {accounting.Row{Running: 2, Waiting: 4, Flex: accounting.Flex{Waiting: 4}}, 0, "20/20 40/60 40/20 "},
		"a reserve":                       {accounting.Row{Running: 2}, 2500, "20/20 40/30 40/50 "},
	} {
		c.chat.Name = "chat"
		rows := []accounting.Row{c.chat, {Name: "a", Running: 4, Waiting: 50}, {Name: "b", Running: 4, Waiting: 50}}
		setShares(rows, []SlotShare{
			{Model: "m", Slots: 30000, Tenant: "chat", Class: 1, Weight: 1, Held: 1000, Waiting: 4},
			{Model: "m", Slots: 30000, Tenant: "a", Class: 9, Weight: 3, Held: 2000, Waiting: 50},
			{Model: "m", Slots: 30000, Tenant: "b", Class: 9, Weight: 1, Held: 2000, Waiting: 50, Reserved: c.reserved},
			{Model: "other", Slots: 10000, Tenant: "b", Weight: 1, Reserved: 1000},
			{Model: "other", Slots: 10000, Tenant: "c", Weight: 1, Held: 9000},
		})
		got := ""
		for _, row := range rows {
			got += fmt.Sprintf("%.0f/%.0f ", *row.RoomShare*100, *row.DueShare*100)
		}
		if got != c.want {
			t.Errorf("%s: shares and dues are %s, want %s", name, got, c.want)
		}
	}
}

func TestTenantsAreRankedByClassOrWeight(t *testing.T) {
	for second, want := range map[*tenant.Tenant]bool{{Class: 9}: true, {Weight: 3}: true, {}: false} {
		if got := tenant.NewRoster([]*tenant.Tenant{{Name: "first"}, second}).IsRanked(); got != want {
			t.Errorf("beside %+v: got %t", second, got)
		}
	}
}
