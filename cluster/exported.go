package cluster

import (
	"time"

	"kvca/cluster/link"
)

// The names under which services use the core's types.
type (
	Peer        = peer
	View        = view
	OwnerHealth = patience
	WaitResult  = waited
)

// The names under which services use the core's constants.
const (
	TimedOut, Cancelled                    = tooLong, cancelled
	HealthyFactor                          = trust
	ReasonDown, ReasonHung, ReasonTimeout  = whyDown, whyHung, whyTimeout
	ReasonBusy, ReasonDisputed, ReasonGone = whyBusy, whyDisputed, whyGone
)

func (p *peer) Send(lane link.Lane, kind byte, parts ...[]byte) bool {
	return p.send(lane, kind, parts...)
}
func (p *peer) MinWait() (time.Duration, bool)                 { return p.far() }
func (t *patience) Hung(now time.Duration) bool                { return t.hung(now) }
func (t *patience) Timeout(budget time.Duration) time.Duration { return t.limit(budget) }
func (t *patience) RecordMiss(asked, now time.Duration)        { t.missed(asked, now) }
func (t *patience) RecordAnswer()                              { t.answered() }
