package waitlist

import (
	"fmt"
	"testing"
)

func TestDueFollowsReservesClassesAndWeights(t *testing.T) {
	for name, c := range map[string]struct {
		reserves map[string]float64
		demands  []Demand
		want     string
	}{
		"room for all":           {nil, []Demand{{"a", 5, 1, 2}, {"b", 5, 1, 3}}, "[2.0 3.0]"},
		"by weight":              {nil, []Demand{{"a", 5, 3, 50}, {"b", 5, 1, 50}}, "[6.0 2.0]"},
		"what one leaves":        {nil, []Demand{{"a", 5, 3, 1}, {"b", 5, 1, 50}, {"c", 5, 1, 50}}, "[1.0 3.5 3.5]"},
		"by class":               {nil, []Demand{{"a", 9, 9, 50}, {"b", 1, 1, 5}}, "[3.0 5.0]"},
		"an idle reserve":        {map[string]float64{"b": 25}, []Demand{{"a", 5, 1, 50}, {"b", 5, 1, 1}}, "[6.0 1.0]"},
		"a reserve before class": {map[string]float64{"b": 25}, []Demand{{"a", 1, 1, 50}, {"b", 9, 1, 50}}, "[6.0 2.0]"},
		"a reserve in a share":   {map[string]float64{"b": 25}, []Demand{{"a", 5, 1, 50}, {"b", 5, 1, 50}}, "[4.0 4.0]"},
	} {
		if got := fmt.Sprintf("%.1f", Due(Reserves{Slots: 8, Percent: c.reserves}, c.demands)); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
