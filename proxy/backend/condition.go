package backend

import (
	"cmp"
	"time"

	"kvca/router"
)

type health uint8

const (
	healthStarting health = iota // not checked yet
	healthy
	unhealthy
)

var healthNames = [...]string{"starting", "healthy", "unhealthy"}

func (h health) String() string { return healthNames[h] }

// unhealthyAfter is how many probes in a row must fail. A refused connect needs
// no second, nor does an engine that says that it sleeps.
const unhealthyAfter = 2

// slowStartFrom is the share of its weight with which a backend returns.
const slowStartFrom = 0.1

// probeResult is what a probe found.
type probeResult uint8

const (
	probeOK      probeResult = iota
	probeTimeout             // no answer in time
	probeBad                 // an error status or a broken answer
	probeLoading             // 503: there, but not ready
	probeRefused             // the connect was refused
	probeAsleep              // it is well, and takes no work until it is woken
)

// condition is everything that decides a backend's standing: probes, the breaker
// and the operator's drain. It is a plain state machine: its owner holds the lock
// and brings the time.
type condition struct {
	health       health
	breaker      breaker
	drained      bool
	undrainedAt  time.Time // zero if it has never been drained
	wasAvailable bool      // was available once: what comes after is a return
	misses       int       // failed probes in a row
	since        time.Time // of the health
	slowStartAt  time.Time // when its slow start began; zero when over
	wasRefused   bool      // was refused since it last was healthy: perhaps restarted
	lastErr      string
	// lastProbe is that of the last probe or refused connect.
	lastProbe probeResult
	// modelListErr is why it is not known which models it serves, "" where that is known. No
	// request can go there then, whatever it answers to health checks.
	modelListErr string
	// stall is why the engine makes no progress, whatever it answers to health checks.
	stall stall
	pause pauseState
	// keyErr says that the engine refuses the gateway's key. The standing stays, since other paths or
	// clients' own keys may work.
	keyErr      string
	keyLoggedAt time.Time

	failingLoggedAt time.Time
}

// standing is what decisions go by.
func (c *condition) standing() router.Standing {
	switch {
	case c.drained:
		return router.Draining
	case c.health == healthStarting:
		return router.Starting
	case c.health == unhealthy, c.modelListErr != "", c.currentStall() != noStall:
		return router.Unhealthy
	case c.breaker.state == breakerOpen:
		return router.Broken
	}
	return router.Available
}

// currentStall is stall, unless the engine is paused.
func (c *condition) currentStall() stall {
	if c.pause.paused {
		return stallPaused
	}
	return c.stall
}

// holdsRequests reports whether the engine would accept a request and leave it unanswered.
func (c *condition) holdsRequests() bool {
	return c.currentStall() != noStall || c.health == unhealthy && (c.lastProbe == probeAsleep || c.lastProbe == probeLoading)
}

// publicHealth is the health as people and peers see it.
func (c *condition) publicHealth() string {
	switch {
	case c.drained:
		return router.Draining.String()
	case c.health == healthy && (c.modelListErr != "" || c.currentStall() != noStall):
		return unhealthy.String()
	}
	return c.health.String()
}

// errorText is what keeps requests from the backend, as far as is known, or did so last.
func (c *condition) errorText() string {
	if c.health == unhealthy {
		return c.lastErr
	}
	var failing string
	if c.breaker.failing {
		failing = failingText
	}
	return cmp.Or(c.modelListErr, stallTexts[c.currentStall()], failing, c.keyErr, c.lastErr)
}

// ReasonNoModelList is the Status.Reason of a backend whose list of models has never been read.
const ReasonNoModelList = "no_model_list"

// ReasonKeyRefused is the Status.Reason of a healthy backend that wants a key, or another one.
const ReasonKeyRefused = "key_refused"

// reason is why in one word of a closed set, for programs; "" if nothing is wrong.
func (c *condition) reason() string {
	if c.health == healthy && c.modelListErr != "" {
		return ReasonNoModelList
	}
	if c.health == healthy && c.currentStall() != noStall {
		return c.currentStall().reason()
	}
	if c.health == healthy && c.breaker.failing {
		return ReasonFailing
	}
	if c.health == healthy && c.keyErr != "" {
		return ReasonKeyRefused
	}
	if c.health == healthy {
		return ""
	}
	return [...]string{
		probeTimeout: "timeout", probeBad: "check_failed", probeLoading: "not_ready", probeRefused: "unreachable", probeAsleep: "asleep",
	}[c.lastProbe]
}

// applyProbe records a probe's result. excused says that the backend has begun an answer since the
// last probe, so that a late answer is a matter of load.
func (c *condition) applyProbe(v probeResult, excused bool, now time.Time) {
	c.lastProbe = v
	switch {
	case v == probeOK:
		c.markUp(now)
	case v == probeTimeout && excused && c.health == healthy:
		c.misses = 0
	case v == probeLoading && c.health == healthStarting:
		c.misses = 0
	default:
		c.misses++
		if v == probeRefused || v == probeAsleep || c.misses >= unhealthyAfter {
			c.markDown(now, v == probeRefused)
		}
	}
}

// setDrained reports whether that changes anything. The first check after a drain decides alone, since the
// engine may have been stopped meanwhile.
func (c *condition) setDrained(on bool, now time.Time) (changed bool) {
	if c.drained == on {
		return false
	}
	c.drained = on
	if !on {
		c.undrainedAt = now
		c.misses = unhealthyAfter - 1
	}
	return true
}

// markUp makes the backend healthy, and half-opens a breaker whose time is over.
// Coming back from an outage it starts slowly, with a clean slate.
func (c *condition) markUp(now time.Time) {
	c.misses = 0
	switch {
	case c.health != healthy:
		c.health, c.since, c.wasRefused = healthy, now, false
		c.breaker.reset()
		if c.wasAvailable {
			c.slowStartAt = now
		}
	case c.breaker.due(now):
		c.breaker.halfOpen()
		c.slowStartAt = now
	default:
		return
	}
	c.wasAvailable, c.lastErr = true, ""
}

func (c *condition) markDown(now time.Time, refused bool) {
	c.wasRefused = c.wasRefused || refused
	if c.health == unhealthy {
		return
	}
	c.health, c.since, c.slowStartAt = unhealthy, now, time.Time{}
}

// succeeded records a request that was served. It closes the breaker, also from
// open: the router tries a broken backend when it has no other.
func (c *condition) succeeded(now time.Time) {
	if c.breaker.state == breakerOpen {
		c.slowStartAt = now
	}
	c.breaker.reset()
	c.keyErr = ""
}

// speed is the share of its weight at which the backend may be loaded now.
func (c *condition) speed(weight float64, slowStart time.Duration, now time.Time) float64 {
	if c.slowStartAt.IsZero() {
		return weight
	}
	return weight * SlowStart(now.Sub(c.slowStartAt), slowStart)
}

// SlowStart is the share of its weight at which a backend may be loaded that
// returned from an outage some time ago.
func SlowStart(passed, whole time.Duration) float64 {
	if passed >= whole {
		return 1
	}
	return slowStartFrom + (1-slowStartFrom)*float64(passed)/float64(whole)
}
