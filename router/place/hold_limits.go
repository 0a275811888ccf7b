package place

import (
	"cmp"
	"sync/atomic"
	"time"

	"kvca/router/holding"
	"kvca/state/session"
)

const (
	// MaxAutoWait bounds a hold. Codex leaves after five minutes.
	MaxAutoWait = 4 * time.Minute
	// MinAutoTimeout is the shortest timeout of a client that is held.
	MinAutoTimeout = 2 * time.Minute
	// ampleTimeout is the shortest timeout of which a hold takes holdShare, however full the engines are.
	ampleTimeout = 5 * time.Minute
	// holdShare is how much of an ample timeout a hold may take. The rest is for the first token, which can take minutes at a full engine.
	// A share that fell as the engines' queues grow would let more turns in, and so make those queues longer still.
	holdShare = 0.4
	// firstTokenMargin is how long before the end of a shorter timeout the first token is due.
	firstTokenMargin = 15 * time.Second
	// minRetryGap is how long a turn must have waited before an equal one counts as its retry. A trainer's samples come together.
	minRetryGap = 5 * time.Second
	// shortHoldMemory is for how long Turns.HoldsAreShort stays true.
	shortHoldMemory = 2 * time.Minute
)

// Client is what --session-wait auto needs to know of a turn's client.
type Client struct {
	Model string
	// Timeout is for how long it waits for the first token, 0 if that is unknown.
	Timeout time.Duration
	// AnswerTime is how long its answer is expected to take from the first token on.
	AnswerTime time.Duration
}

// holdLimits says for how long the turns of one model may be held. A timeout of 10 minutes allows 4. One of 2 minutes has no time to spare:
// if a first token may take 30 s once the waiters go on, it allows 75 s, and less as further agents come.
type holdLimits struct {
	// firstToken is holding.Fleet.LongestFirstToken when a turn last asked, as a time.Duration.
	firstToken atomic.Int64
	// shortUntil is shortHoldMemory after a timeout below ampleTimeout has last limited a hold, as a time.Duration.
	shortUntil atomic.Int64
}

func (l *holdLimits) longestHold(timeout time.Duration) time.Duration {
	share := min(time.Duration(holdShare*float64(max(timeout, ampleTimeout))), MaxAutoWait)
	if timeout >= ampleTimeout {
		return share
	}
	return min(share, timeout-firstTokenMargin-time.Duration(l.firstToken.Load()))
}

// maxWait is the longest hold of a client with that timeout.
func (a *Auto) maxWait(timeout time.Duration) time.Duration {
	if !a.IsActive() {
		return 0
	}
	return max(a.limits.longestHold(timeout), 0)
}

// willWait reports whether a turn's client outlasts a hold and the first token after it.
func (a *Auto) willWait(f *holding.Fleet, req *holding.Request, c Client) bool {
	a.limits.firstToken.Store(int64(f.LongestFirstToken(c.AnswerTime)))
	if req.Unheld || a.hasLeft(clientKey(req)) {
		return false
	}
	// A proxy such as LiteLLM keeps a request open after its client has left, so only the retry shows that.
	if first, found := f.EqualWaiter(req); found && f.Now-first.At >= minRetryGap {
		a.countLeaver(clientKey(req), first.Backend)
		return false
	}
	canWait := a.limits.longestHold(c.Timeout) > 0
	if c.Timeout < ampleTimeout && (f.HasWaiters() || !canWait) {
		a.limits.shortUntil.Store(int64(f.Now + shortHoldMemory))
	}
	return canWait
}

// clientKey is the subject of the note that a turn's client has left.
func clientKey(req *holding.Request) session.Key { return cmp.Or(req.Session, req.Conversation) }
