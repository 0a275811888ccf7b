//go:build unix

package waiting

import (
	"testing"
	"time"
)

func TestGroupAdoptsTheLowestNameOfAnyNodeForALimitedTime(t *testing.T) {
	later, past := time.Now().Add(time.Hour), time.Now().Add(-time.Second)
	f := queueFleet{newService(t, 1)}
	for _, step := range []struct {
		pool, model string
		until       time.Time
		want        string
	}{
		{"m", "z", later, "m"},
		{"m", "a", past, "m"},
		{"m", "c", later, "c"},
		{"m", "d", later.Add(time.Hour), "c"},
		{"unknown", "a", later, "c"},
		{"m\n0", "b", later, "b"},
	} {
		f.AdoptGroupModel(step.pool, step.model, step.until)
		if got := f.Group("m"); got != step.want || f.Group("unknown") != "unknown" {
			t.Errorf("after %+v the groups are %q and %q", step, got, f.Group("unknown"))
		}
	}
}
