package health

import (
	"errors"
	"testing"
	"time"

	"kvca/router/fleet"
)

func TestOutageOfANotReadyPodIsPlannedOnlyDuringADrain(t *testing.T) {
	now := time.Unix(1e9, 0)
	c := New(false, now)
	c.ApplyProbe(ProbeOK, nil, false, now)
	c.MarkRefused(errors.New("refused"), now)
	c.SetPodNotReady(true)
	if c.Standing() != fleet.PodNotReady || c.IsOutagePlanned(now) {
		t.Errorf("while its pod is not ready, it is %v, and planned: %t", c.Standing(), c.IsOutagePlanned(now))
	}
	c.SetPodNotReady(false)
	if c.IsOutagePlanned(now) {
		t.Error("a restart that is noticed after the pod's return counts as planned")
	}
	c.SetPodNotReady(true)
	c.SetDrained(true, now)
	if c.Standing() != fleet.Draining || !c.IsOutagePlanned(now) {
		t.Errorf("under a drain, it is %v, and planned: %t", c.Standing(), c.IsOutagePlanned(now))
	}
}
