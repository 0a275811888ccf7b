package booking

import (
	"testing"

	"kvca/proxy/tenant"
	"kvca/state/quota"
)

func TestHeldTurnsDoNotUseUpAPersonsConcurrentRequests(t *testing.T) {
	for limit, want := range map[quota.Limit]bool{{Concurrent: 2}: false, {Tokens: 1000}: true} {
		if got := mayHoldTurnsOf(&tenant.Tenant{PerUser: limit}); got != want {
			t.Errorf("with per_user %+v, turns may be held: %t, want %t", limit, got, want)
		}
	}
}
