// Package health decides whether a backend gets requests. It is a state machine without a clock or
// a lock.
//
// A new backend is starting, and its first good probe makes it available. From there:
//
//	two failed probes, a refused connection   unhealthy, until a good probe
//	a stall or a pause                        unhealthy, until that ends
//	weights that are lost                     unhealthy and no last resort, until it has them
//	failed requests                           broken, until a good probe after the breaker's wait
//	a pod that is not ready                   unhealthy and no last resort, until it is ready
//	the operator's drain                      draining, whatever else holds
//
// A backend that returns from an outage begins with 10 % of its weight, which then grows to 100 %.
package health

import (
	"cmp"
	"time"

	"kvca/proxy/backend/upstream"
	"kvca/router/fleet"
)

// liveness is what the probes have shown.
type liveness uint8

const (
	starting liveness = iota // not checked yet
	healthy
	unhealthy
)

var livenessNames = [...]string{"starting", "healthy", "unhealthy"}

func (l liveness) String() string { return livenessNames[l] }

// unhealthyAfter is how many probes in a row must fail. A refused connection suffices by itself,
// and so does an engine that says that it sleeps.
const unhealthyAfter = 2

// ProbeResult is what a probe found.
type ProbeResult uint8

// The results of a probe.
const (
	ProbeOK      ProbeResult = iota
	ProbeTimeout             // no response in time
	ProbeBad                 // an error status or a broken response
	ProbeLoading             // 503: running, but not ready
	ProbeRefused             // the connection was refused
	ProbeAsleep              // healthy, but takes no work until it is woken
)

// Condition is everything that decides a backend's standing: probes, the circuit breaker and the
// operator's drain. It is a plain state machine: its owner holds the lock and passes in the time.
type Condition struct {
	liveness     liveness
	breaker      breaker
	drained      bool
	podNotReady  bool
	undrainedAt  time.Time // zero if it has never been drained
	wasAvailable bool      // it was available once, so becoming available is a return
	misses       int       // failed probes in a row
	since        time.Time // when the health last changed
	slowStartAt  time.Time // when its slow start began; zero when over
	wasRefused   bool      // refused a connection since it was healthy: perhaps restarted
	lastErr      string
	// lastProbe is the result of the last probe or refused connection.
	lastProbe ProbeResult
	// modelListErr is why the backend's models are unknown, or "". No request can go there then,
	// whatever its health checks say.
	modelListErr string
	// stall is why the engine makes no progress, whatever its health checks say.
	stall Stall
	Pause PauseState
	// Weights says whether the engine has the weights that commands have set.
	Weights WeightsState
	// keyErr says that the engine rejects the gateway's key. The standing stays, since other paths
	// or clients' own keys may work.
	keyErr      string
	keyLoggedAt time.Time
	// rankErr says that some data-parallel ranks hang. The standing stays, since the others work.
	rankErr string

	failingLoggedAt time.Time
}

// New returns the condition of a backend that has not been checked.
func New(drained bool, now time.Time) Condition {
	return Condition{drained: drained, since: now}
}

// Standing returns the standing that routing decisions use.
func (c *Condition) Standing() fleet.Standing {
	switch {
	case c.drained:
		return fleet.Draining
	case c.podNotReady:
		return fleet.PodNotReady
	case c.liveness == starting:
		return fleet.Starting
	case c.liveness == unhealthy, c.isUnfit():
		return fleet.Unhealthy
	case c.breaker.state == BreakerOpen:
		return fleet.Broken
	}
	return fleet.Available
}

// isUnfit reports whether something other than its health checks keeps the backend out of service.
func (c *Condition) isUnfit() bool {
	return c.modelListErr != "" || c.currentStall() != NoStall || c.Weights == WeightsLost
}

// WeightsState says whether an engine has the weights that commands have set for its model.
type WeightsState uint8

// The states of an engine's weights.
const (
	WeightsNotSet  WeightsState = iota // no command has set any
	WeightsCurrent                     // the process that was seen last has them
	WeightsLost                        // it is not known to have them
)

// IsBarred reports whether the engine may respond from old weights. That includes one whose process
// is not known, or may have been replaced in an outage. An engine that only sleeps, pauses or
// responds late keeps its process.
func (c *Condition) IsBarred() bool {
	mayBeNew := c.liveness == starting || c.modelListErr != "" || c.liveness == unhealthy && (c.wasRefused || c.lastProbe == ProbeBad)
	return c.Weights == WeightsLost || c.Weights == WeightsCurrent && mayBeNew
}

// currentStall is stall, unless the engine is paused.
func (c *Condition) currentStall() Stall {
	if c.Pause.Paused {
		return StallPaused
	}
	return c.stall
}

// HoldsRequests reports whether the engine would accept a request and leave it unanswered.
func (c *Condition) HoldsRequests() bool {
	return c.currentStall() != NoStall || c.liveness == unhealthy && (c.lastProbe == ProbeAsleep || c.lastProbe == ProbeLoading)
}

// ApplyProbe records a probe's result. excused says that the backend has begun a response since the
// last probe, so that a late response is a matter of load.
func (c *Condition) ApplyProbe(v ProbeResult, err error, excused bool, now time.Time) {
	if err != nil {
		c.lastErr = err.Error()
	}
	c.lastProbe = v
	switch {
	case v == ProbeOK:
		c.markUp(now)
	case v == ProbeTimeout && excused && c.liveness == healthy:
		c.misses = 0
	case v == ProbeLoading && c.liveness == starting:
		c.misses = 0
	default:
		c.misses++
		if v == ProbeRefused || v == ProbeAsleep || c.misses >= unhealthyAfter {
			c.markDown(now, v == ProbeRefused)
		}
	}
}

// SetDrained reports whether that changes anything. The first check after a drain decides alone,
// since the engine may have been stopped meanwhile.
func (c *Condition) SetDrained(on bool, now time.Time) (changed bool) {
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

// SetPodNotReady records what Kubernetes says about the engine's pod, and reports whether that is
// new. Unlike a drain, it excuses no outage.
func (c *Condition) SetPodNotReady(on bool) (changed bool) {
	changed = c.podNotReady != on
	c.podNotReady = on
	return changed
}

// markUp makes the backend healthy, and half-opens a circuit breaker whose time is over. Coming
// back from an outage it starts slowly, with a clean slate.
func (c *Condition) markUp(now time.Time) {
	c.misses = 0
	c.breaker.hasSurvived = c.breaker.failures > 0
	switch {
	case c.liveness != healthy:
		c.liveness, c.since, c.wasRefused = healthy, now, false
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

func (c *Condition) markDown(now time.Time, refused bool) {
	c.wasRefused = c.wasRefused || refused
	if c.liveness == unhealthy {
		return
	}
	c.liveness, c.since, c.slowStartAt = unhealthy, now, time.Time{}
}

// plannedOutageGap is how long after a drain an outage still belongs to it. A script may end the
// drain before the gateway has noticed the restart.
const plannedOutageGap = 30 * time.Second

// IsOutagePlanned reports whether the outage that lasts until now, however short, began with a
// drain.
func (c *Condition) IsOutagePlanned(now time.Time) bool {
	began := now
	if c.liveness == unhealthy {
		began = c.since
	}
	return c.drained || began.Sub(c.undrainedAt) < plannedOutageGap
}

// MarkRefused records a refused connection.
func (c *Condition) MarkRefused(err error, now time.Time) {
	c.markDown(now, true)
	c.lastErr = err.Error()
	c.lastProbe = ProbeRefused
}

// SetModelListError says why the backend's models are unknown, "" if they are known.
func (c *Condition) SetModelListError(text string) { c.modelListErr = text }

// SetRankError says which data-parallel ranks hang, "" for none.
func (c *Condition) SetRankError(text string) { c.rankErr = text }

// SetStall says why the engine makes no progress.
func (c *Condition) SetStall(s Stall) { c.stall = s }

// IsUp reports whether the backend passes its probes.
func (c *Condition) IsUp() bool { return c.liveness == healthy }

// IsDown reports whether the backend fails its probes. A starting backend is neither up nor down.
func (c *Condition) IsDown() bool { return c.liveness == unhealthy }

// ChangedAt is when the backend last went up or down.
func (c *Condition) ChangedAt() time.Time { return c.since }

// LatestProbe is the result of the last probe or refused connection.
func (c *Condition) LatestProbe() ProbeResult { return c.lastProbe }

// HasBeenAvailable reports whether the backend has ever been up.
func (c *Condition) HasBeenAvailable() bool { return c.wasAvailable }

// MayHaveRestarted reports whether the backend has refused a connection since it was last up.
func (c *Condition) MayHaveRestarted() bool { return c.wasRefused && c.wasAvailable }

// IsCalm reports whether the backend is up, at full speed and without failures.
func (c *Condition) IsCalm() bool { return c.IsUp() && c.breaker.clean() && !c.IsStartingSlowly() }

// warningGap is the least time between two equal warnings about one backend.
const warningGap = time.Minute

// RecordSuccess records a request that was served. It closes the circuit breaker, also from open:
// the router tries a broken backend when it has no other.
func (c *Condition) RecordSuccess(now time.Time) {
	if c.breaker.state == BreakerOpen {
		c.slowStartAt = now
	}
	c.breaker.reset()
	c.keyErr = ""
}

// RecordFailure counts a failed request. It reports whether the circuit breaker should open at that
// threshold, and whether one client alone may have caused all failures. prompt is a hash of the
// request's prompt, which shows whether one prompt has caused them.
func (c *Condition) RecordFailure(f upstream.Failure, client string, prompt uint64, threshold int) (shouldOpen, oneClient bool) {
	oneClient = c.breaker.recordClient(f, client)
	return c.breaker.recordFailure(f, prompt, threshold), oneClient
}

// HasSurvivedFailures reports whether the engine has passed a probe since its requests began to
// fail.
func (c *Condition) HasSurvivedFailures() bool { return c.breaker.hasSurvived }

// OpenBreaker ejects the backend, unless a success has come since RecordFailure. It reports whether
// it did. spread is a random number from 0 to 1, which keeps the circuit breakers of a fleet from
// closing at the same time.
func (c *Condition) OpenBreaker(threshold int, now time.Time, spread float64) bool {
	if !c.breaker.shouldOpen(threshold) {
		return false
	}
	c.breaker.open(now, spread)
	return true
}

// MarkFailing is OpenBreaker for a backend that must stay in service. It reports whether a warning
// is due.
func (c *Condition) MarkFailing(client string, threshold int, now time.Time, spread float64) (isNews bool) {
	if !c.breaker.shouldOpen(threshold) {
		return false
	}
	c.breaker.markFailing(client, now, spread)
	isNews = now.Sub(c.failingLoggedAt) >= warningGap
	if isNews {
		c.failingLoggedAt = now
	}
	return isNews
}

// RefuseKey records that the engine rejects the gateway's key, and reports whether a warning is
// due.
func (c *Condition) RefuseKey(text string, now time.Time) (isNews bool) {
	isNews = c.keyErr == "" && now.Sub(c.keyLoggedAt) > warningGap
	if isNews {
		c.keyLoggedAt = now
	}
	c.keyErr = text
	return isNews
}

// IsDegraded reports whether a success would change the condition.
func (c *Condition) IsDegraded() bool { return c.keyErr != "" || !c.breaker.clean() }

// BreakerState is the state of the circuit breaker.
func (c *Condition) BreakerState() BreakerState { return c.breaker.state }

// OpenUntil returns the end of an open circuit breaker's wait.
func (c *Condition) OpenUntil() (until time.Time, isOpen bool) {
	return c.breaker.until, c.breaker.state == BreakerOpen
}

// FailsClient reports whether the backend is failing for a client, and no trial is due.
func (c *Condition) FailsClient(client string, now time.Time) bool {
	return c.breaker.failsClient(client, now)
}

// slowStartFrom is the share of its weight with which a backend returns.
const slowStartFrom = 0.1

// SlowStart returns the share of its weight that a backend may use, some time after it has returned
// from an outage.
func SlowStart(passed, whole time.Duration) float64 {
	if passed >= whole {
		return 1
	}
	return slowStartFrom + (1-slowStartFrom)*float64(passed)/float64(whole)
}

// Speed returns the backend's weight, reduced during a slow start.
func (c *Condition) Speed(weight float64, slowStart time.Duration, now time.Time) float64 {
	if c.slowStartAt.IsZero() {
		return weight
	}
	return weight * SlowStart(now.Sub(c.slowStartAt), slowStart)
}

// AdvanceSpeed is Speed, and ends a slow start that is over.
func (c *Condition) AdvanceSpeed(weight float64, slowStart time.Duration, now time.Time) float64 {
	speed := c.Speed(weight, slowStart, now)
	if speed == weight {
		c.slowStartAt = time.Time{}
	}
	return speed
}

// IsStartingSlowly reports whether the backend's speed still grows.
func (c *Condition) IsStartingSlowly() bool { return !c.slowStartAt.IsZero() }

// Stall says why an engine that passes its health checks gets no requests.
type Stall uint8

// The stalls.
const (
	NoStall     Stall = iota
	StallHung         // it leaves a test request unanswered
	StallSilent       // it can't be tested, and its clients give up
	StallPaused       // see PauseState
	// StallDisputed means that a peer finds the engine unhealthy, and a test request is late. The
	// engine keeps its requests.
	StallDisputed
)

var stallTexts = [...]string{
	StallHung:     "the engine's scheduler hangs: requests get no output, and neither does a test request; restart it, or raise --lost-after if one step takes that long",
	StallSilent:   "requests get no output, and their clients give up: restart the engine, or raise --lost-after if it is only busy",
	StallPaused:   "the engine is paused: send it POST /resume",
	StallDisputed: "another node finds the engine unhealthy, and a test request gets no output: read that node's status",
}

// Reason is the reason in Status, "" for NoStall.
func (s Stall) Reason() string {
	return [...]string{StallHung: "stalled", StallSilent: "stalled", StallPaused: "paused", StallDisputed: "stalled"}[s]
}

// ReasonNoModelList is the Status.Reason of a backend whose list of models has never been read.
const ReasonNoModelList = "no_model_list"

// ReasonKeyRefused is the Status.Reason of a healthy backend that requires a key, or a different
// key.
const ReasonKeyRefused = "key_refused"

// ReasonFailing is the Status.Reason of a healthy backend whose circuit breaker would be open, if
// enough other backends remained. It lasts until the next complete response.
const ReasonFailing = "failing"

const failingText = "requests keep failing there, and it stays in service because too few other backends remain: read the engine's log"

// ReasonRankStalled is the Status.Reason of a healthy backend with a data-parallel rank that hangs.
const ReasonRankStalled = "rank_stalled"

// ReasonLostWeights is the Status.Reason of a backend that passes its health checks, and lacks the
// weights of its model's last update.
const ReasonLostWeights = "lost_weights"

const lostWeightsText = "the engine lacks the weights of its model's last update: send the update again, or POST /forget_weight_update if the engine is right"

const podNotReadyText = "its pod is not ready: kubectl describe pod shows whether the engine has crashed or misses its readiness probe"

// PublicHealth is the health as people and peers see it.
func (c *Condition) PublicHealth() string {
	switch {
	case c.drained:
		return fleet.Draining.String()
	case c.podNotReady, c.liveness == healthy && c.isUnfit():
		return unhealthy.String()
	}
	return c.liveness.String()
}

// ErrorText is the error that keeps requests away from the backend, or that last did so.
func (c *Condition) ErrorText() string {
	if c.podNotReady {
		return podNotReadyText
	}
	if c.liveness == unhealthy {
		return c.lastErr
	}
	if c.Weights == WeightsLost {
		return cmp.Or(c.modelListErr, lostWeightsText)
	}
	var failing string
	if c.breaker.failing {
		failing = failingText
	}
	return cmp.Or(c.modelListErr, stallTexts[c.currentStall()], c.rankErr, failing, c.keyErr, c.lastErr)
}

// Reason is ErrorText as one word of a closed set, for programs; "" if nothing is wrong.
func (c *Condition) Reason() string {
	if c.podNotReady {
		return fleet.PodNotReady.String()
	}
	if c.liveness == healthy && c.modelListErr != "" {
		return ReasonNoModelList
	}
	if c.liveness == healthy && c.Weights == WeightsLost {
		return ReasonLostWeights
	}
	if c.liveness == healthy && c.currentStall() != NoStall {
		return c.currentStall().Reason()
	}
	if c.liveness == healthy && c.rankErr != "" {
		return ReasonRankStalled
	}
	if c.liveness == healthy && c.breaker.failing {
		return ReasonFailing
	}
	if c.liveness == healthy && c.keyErr != "" {
		return ReasonKeyRefused
	}
	if c.liveness == healthy {
		return ""
	}
	return [...]string{
		ProbeTimeout: "timeout", ProbeBad: "check_failed", ProbeLoading: "not_ready", ProbeRefused: "unreachable", ProbeAsleep: "asleep",
	}[c.lastProbe]
}
