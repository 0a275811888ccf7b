package health

import (
	"cmp"

	"kvca/router"
)

// ReasonNoModelList is the Status.Reason of a backend whose list of models has never been read.
const ReasonNoModelList = "no_model_list"

// ReasonKeyRefused is the Status.Reason of a healthy backend that wants a key, or another one.
const ReasonKeyRefused = "key_refused"

// ReasonFailing is the Status.Reason of a healthy backend whose breaker would be open, if enough other
// backends remained. It lasts until the next whole answer.
const ReasonFailing = "failing"

const failingText = "requests keep failing there, and it stays in service because too few other backends remain: read the engine's log"

// PublicHealth is the health as people and peers see it.
func (c *Condition) PublicHealth() string {
	switch {
	case c.drained:
		return router.Draining.String()
	case c.liveness == healthy && (c.modelListErr != "" || c.currentStall() != NoStall):
		return unhealthy.String()
	}
	return c.liveness.String()
}

// ErrorText is what keeps requests from the backend, as far as is known, or did so last.
func (c *Condition) ErrorText() string {
	if c.liveness == unhealthy {
		return c.lastErr
	}
	var failing string
	if c.breaker.failing {
		failing = failingText
	}
	return cmp.Or(c.modelListErr, stallTexts[c.currentStall()], failing, c.keyErr, c.lastErr)
}

// Reason is why in one word of a closed set, for programs; "" if nothing is wrong.
func (c *Condition) Reason() string {
	if c.liveness == healthy && c.modelListErr != "" {
		return ReasonNoModelList
	}
	if c.liveness == healthy && c.currentStall() != NoStall {
		return c.currentStall().Reason()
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
