package clusterstatus

import (
	"testing"

	"kvca/proxy/backend"
	"kvca/proxy/tenant"
	"kvca/router"
)

func TestEnginesQueueIsUnfairOnlyToRankedTenantsWithoutAuto(t *testing.T) {
	for name, c := range map[string]struct {
		second    tenant.Tenant
		maxActive int
		waitMs    float64
		want      bool
	}{
		"classes":                {tenant.Tenant{Class: 9}, 0, 5000, true},
		"weights under a number": {tenant.Tenant{Weight: 3}, 64, 5000, true},
		"equal tenants":          {tenant.Tenant{}, 0, 5000, false},
		"a short wait":           {tenant.Tenant{Class: 9}, 0, 500, false},
		"auto":                   {tenant.Tenant{Class: 9}, router.AutoMaxActive, 5000, false},
	} {
		s := Sources{MaxActive: c.maxActive, Roster: tenant.NewRoster([]*tenant.Tenant{{Name: "first"}, &c.second})}
		b := BackendStatus{Status: backend.Status{Waiting: 20}, LastMinute: BackendFigures{TTFT: &c.waitMs}}
		if got := s.hasUnfairQueue(&b); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
