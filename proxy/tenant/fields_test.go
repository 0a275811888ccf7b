package tenant

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/state/quota"
)

func TestReloadAndDescriptionCoverEachFieldOfATenant(t *testing.T) {
	var plain Tenant
	for field, changed := range simtest.WithEachFieldSet[Tenant](t) {
		if field != "Name" && len(changed.changedFields(&plain)) == 0 {
			t.Errorf("changedFields omits %s, so the log of a reload would not name it", field)
		}
		if reflect.DeepEqual(changed.describe(nil), plain.describe(nil)) {
			t.Errorf("describe omits %s, so kvca config running would not show it", field)
		}
	}
}

// Nodes compare the digest during an upgrade.
func TestDigestTextIsStableAcrossReleases(t *testing.T) {
	limit := quota.Limit{Concurrent: 2}
	full := &Tenant{
		Name: "a", Models: []string{"m"}, CacheSalt: "secret", Class: 3, Priority: 100, Weight: 2, ReservedPercent: 10, Trusted: true,
		Limits: limit, PerModel: map[string]quota.Limit{"m": limit}, CachedTokenWeights: map[string]float64{"": 0.5},
		TimePerToken: time.Second, QueueWait: time.Minute, ClientTimeout: time.Hour,
	}
	want := fmt.Sprintf("a [m] 3 100 2 10 true %v map[m:%[1]v]\nmap[:0.5]\n1s\nqueue_wait 1m0s\nclient_timeout 1h0m0s\n", limit)
	if got := full.digestText(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	want = fmt.Sprintf("b [] 0 0 0 0 false %v map[]\n", quota.Limit{})
	if got := (&Tenant{Name: "b"}).digestText(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
