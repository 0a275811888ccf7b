package finding

import (
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/status/backendstats"
)

func TestConnectionLimitAdvisesAutoOnlyWhereItIsOff(t *testing.T) {
	waiting := Backend{Status: &backend.Status{ID: "a", WaitingForConnection: 3, ConnectionWaitsLasted: time.Minute}}
	for _, isAuto := range []bool{false, true} {
		found := connectionLimits(&Fleet{Backends: []Backend{waiting}, IsAuto: isAuto})
		if len(found) != 1 || strings.Contains(found[0].Advice, "--max-active auto") == isAuto {
			t.Errorf("with auto %v the findings are %+v", isAuto, found)
		}
	}
}

func TestEnginesQueueIsUnfairOnlyToRankedTenantsWithoutAuto(t *testing.T) {
	for name, c := range map[string]struct {
		fleet  Fleet
		waitMs float64
		want   int
	}{
		"ranked tenants": {Fleet{HasRankedTenants: true}, 5000, 1},
		"equal tenants":  {Fleet{}, 5000, 0},
		"a short wait":   {Fleet{HasRankedTenants: true}, 500, 0},
		"auto":           {Fleet{HasRankedTenants: true, IsAuto: true}, 5000, 0},
	} {
		c.fleet.Backends = []Backend{{Status: &backend.Status{ID: "a", Waiting: 20}, Figures: backendstats.Figures{TTFT: &c.waitMs}}}
		if found := unfairQueues(&c.fleet); len(found) != c.want {
			t.Errorf("%s: got %v", name, found)
		}
	}
}
