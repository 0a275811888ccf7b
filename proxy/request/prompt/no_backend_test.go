package prompt

import (
	"strings"
	"testing"

	"kvca/router/fleet"
)

func TestClientRetryIsAdvisedOnlyIfItMayHelp(t *testing.T) {
	for _, c := range []struct {
		standings []fleet.Standing
		want      string
		retry     bool
	}{
		{nil, "No inference server is running", true},
		{[]fleet.Standing{fleet.Unhealthy, fleet.Unhealthy}, "0 of 2 are healthy", false},
		{[]fleet.Standing{fleet.Unhealthy, fleet.Broken}, "0 of 2", true},
		{[]fleet.Standing{fleet.Starting}, "0 of 1", true},
		{[]fleet.Standing{fleet.Draining}, "drained", false},
		{[]fleet.Standing{fleet.Draining, fleet.PodNotReady}, "1 of 2 as not ready", false},
		{[]fleet.Standing{fleet.Available}, "take the request now", true},
	} {
		var list []*fleet.Backend
		for _, s := range c.standings {
			b := new(fleet.Backend)
			b.SetStanding(s)
			list = append(list, b)
		}
		got := NoBackend(list)
		if !strings.Contains(got.Message, c.want) || strings.Contains(got.Message, "Try again") != c.retry || got.Status != 503 || got.Code != "no_backend" {
			t.Errorf("%v: %+v", c.standings, got)
		}
	}
}
