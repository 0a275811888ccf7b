package health

import (
	"testing"
	"time"

	"kvca/proxy/backend/upstream"
	"kvca/router/fleet"
)

func TestStandingFollowsProbesFailuresPausesAndDrains(t *testing.T) {
	now := time.Unix(1000, 0)
	c := New(false, now)
	probe := func(result ProbeResult) func() { return func() { c.ApplyProbe(result, nil, false, now) } }
	for _, step := range []struct {
		event string
		apply func()
		want  fleet.Standing
	}{
		{"the engine loads", probe(ProbeLoading), fleet.Starting},
		{"a good probe", probe(ProbeOK), fleet.Available},
		{"one timeout", probe(ProbeTimeout), fleet.Available},
		{"a second timeout", probe(ProbeTimeout), fleet.Unhealthy},
		{"the return", probe(ProbeOK), fleet.Available},
		{"a broken connection", func() {
			c.RecordFailure(upstream.BrokenConnection, "", 0, 1)
			c.OpenBreaker(1, now, 0)
		}, fleet.Broken},
		{"a probe after the breaker's wait", probe(ProbeOK), fleet.Available},
		{"a pause", func() { c.Pause.Begin(Pauses, true) }, fleet.Unhealthy},
		{"a drain", func() { c.SetDrained(true, now) }, fleet.Draining},
	} {
		now = now.Add(MaxBreakerBackoff)
		step.apply()
		if got := c.Standing(); got != step.want {
			t.Fatalf("after %s the backend is %v, want %v", step.event, got, step.want)
		}
	}
}
