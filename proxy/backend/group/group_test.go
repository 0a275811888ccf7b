package group

import (
	"math"
	"strings"
	"testing"

	"kvca/router/fleet"
)

const conversations = 20_000

// assign returns the group that each conversation goes to, in a fleet with one backend in each
// group.
func assign(s Shares, groups ...string) (sideOf [conversations]string) {
	var backends []*fleet.Backend
	for _, name := range groups {
		b := fleet.NewBackend(name, 0)
		b.SetGroup(name)
		backends = append(backends, b)
	}
	sides := s.Divide(backends)
	for key := range sideOf {
		Order(sides, uint64(key))
		sideOf[key] = sides[0].Name
	}
	return sideOf
}

func TestEachGroupGetsItsShare(t *testing.T) {
	for name, c := range map[string]struct {
		shares Shares
		groups []string
		want   map[string]float64
	}{
		"a trial":                   {Shares{"next": 10}, []string{"", "next"}, map[string]float64{"next": 10, Rest: 90}},
		"none":                      {Shares{"next": 0}, []string{"", "next"}, map[string]float64{Rest: 100}},
		"all":                       {Shares{"next": 100}, []string{"", "next"}, map[string]float64{"next": 100}},
		"a group without a share":   {Shares{"a": 30}, []string{"a", "b"}, map[string]float64{"a": 30, Rest: 70}},
		"a group of another model":  {Shares{"a": 30, "x": 60}, []string{"", "a"}, map[string]float64{"a": 30, Rest: 70}},
		"no backend takes the rest": {Shares{"a": 10, "b": 30}, []string{"a", "b"}, map[string]float64{"a": 25, "b": 75}},
		"thirds leave nothing":      {Shares{"a": 33.3, "b": 33.3, "c": 33.4}, []string{"", "a", "b", "c"}, map[string]float64{"a": 33.3, "b": 33.3, "c": 33.4}},
	} {
		got := make(map[string]float64)
		for _, side := range assign(c.shares, c.groups...) {
			got[side] += 100.0 / conversations
		}
		for side, percent := range c.want {
			if math.Abs(got[side]-percent) > 1 || len(got) != len(c.want) {
				t.Errorf("%s: %v, want %v", name, got, c.want)
			}
		}
	}
}

func TestGrowingShareOnlyGainsConversations(t *testing.T) {
	before := assign(Shares{"next": 10}, "", "next")
	after := assign(Shares{"next": 50}, "next", "")
	for key := range before {
		if before[key] == "next" && after[key] != "next" {
			t.Fatalf("conversation %d has left the group", key)
		}
	}
}

func TestSecondCanaryMovesFewConversationsOfTheFirst(t *testing.T) {
	before := assign(Shares{"b": 10}, "", "b")
	after := assign(Shares{"a": 10, "b": 10}, "", "a", "b")
	moved := 0.0
	for key := range before {
		if before[key] != after[key] {
			moved += 100.0 / conversations
		}
	}
	if moved > 12 {
		t.Errorf("%.1f %% of the conversations have moved, and 10 %% must", moved)
	}
}

func TestFaultySharesAreRefused(t *testing.T) {
	for want, s := range map[string]Shares{
		"add up to 110 %":        {"a": 60, "b": 50},
		"out of range":           {"a": math.NaN()},
		"want 0 to 100":          {"a": -1},
		"not a valid group name": {"a b": 1},
	} {
		if err := s.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v, want %q", s, err, want)
		}
	}
}
