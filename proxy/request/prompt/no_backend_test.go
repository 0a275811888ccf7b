package prompt

import (
	"strings"
	"testing"

	"kvca/router"
)

func TestAnotherTryIsAskedForOnlyWhereItMayHelp(t *testing.T) {
	for _, c := range []struct {
		standings []router.Standing
		want      string
		retry     bool
	}{
		{nil, "No inference server is running", true},
		{[]router.Standing{router.Unhealthy, router.Unhealthy}, "0 of 2 are healthy", false},
		{[]router.Standing{router.Unhealthy, router.Broken}, "0 of 2", true},
		{[]router.Standing{router.Starting}, "0 of 1", true},
		{[]router.Standing{router.Draining}, "drained", false},
		{[]router.Standing{router.Available}, "take the request now", true},
	} {
		var list []*router.Backend
		for _, s := range c.standings {
			b := new(router.Backend)
			b.SetStanding(s)
			list = append(list, b)
		}
		got := NoBackend(list)
		if !strings.Contains(got.Message, c.want) || strings.Contains(got.Message, "Try again") != c.retry || got.Status != 503 || got.Code != "no_backend" {
			t.Errorf("%v: %+v", c.standings, got)
		}
	}
}
