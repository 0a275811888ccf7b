package waiting

import (
	"context"
	"slices"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/status/observe"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/fairness"
)

const (
	// queueLinger is how long the queue stays on after the last contest, so that no peer finds it
	// off while that peer still has waiters.
	queueLinger = 5 * time.Second
	// judgePause is the shortest time between two judgements.
	judgePause = 5 * time.Millisecond
	// bytesPerToken converts the length of a prompt. Only the ratios between users matter.
	bytesPerToken = 4
	// maxUserName bounds the end user's name that is kept for status, in bytes.
	maxUserName = 128
)

// Run turns the queue on and off for Settings.IsFair, until ctx ends. peersAgree reports whether
// all other nodes do the same. A node that queued alone would leave the engines to its peers'
// clients.
func (s *Service) Run(ctx context.Context, peersAgree func() bool) {
	tracker, ticker := s.cfg.Queue.Fairness, time.NewTicker(fairness.ReportInterval)
	defer ticker.Stop()
	var queueUntil time.Time
	for isReportDue := true; ; {
		now := time.Now()
		j := tracker.Judge(s.readEngines, isReportDue, now)
		for _, m := range j.Reports {
			s.cfg.Queue.Broadcast(m)
		}
		if j.IsContested || len(s.cfg.Roster().Reserving()) > 0 {
			queueUntil = now.Add(queueLinger)
		}
		s.setQueueNeeded(now.Before(queueUntil) && peersAgree())
		if s.IsFair() && j.HasChanged {
			s.Wake()
			for _, group := range j.NewContests {
				s.cfg.Router.InheritLoad(s.members(group))
			}
		}
		if !timing.Sleep(ctx, judgePause) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tracker.Due:
			isReportDue = false
		case <-ticker.C:
			isReportDue = true
		}
	}
}

func (s *Service) readEngines(group string) fairness.Engines {
	return s.cfg.Router.ReadBacklog(s.members(group))
}

func (s *Service) setQueueNeeded(isNeeded bool) {
	s.applying.Lock()
	defer s.applying.Unlock()
	if isNeeded != s.isQueueNeeded {
		s.isQueueNeeded = isNeeded
		s.activate()
	}
}

// IsFair reports whether the queue is turned on only when it is needed. It then rejects no request.
func (s *Service) IsFair() bool { return s.settings.Load().IsFair }

// MayOrder reports whether priorities have an effect, at least while the engines are contested.
func (s *Service) MayOrder() bool { return s.LimitsRoom() || s.IsFair() }

// MaxActive returns the limit that is in force. Under Settings.IsFair, it is 0 or
// fleet.AutoMaxActive.
func (s *Service) MaxActive() int { return s.settings.Load().MaxActive }

// ordersRequests reports whether a model's requests need capacity, and get it by priority.
func (s *Service) ordersRequests(model string) bool {
	if !s.LimitsRoom() {
		return false
	}
	return !s.IsFair() || s.contestOf(model) != nil || s.Reserves.reserveSetOf(model) != nil
}

// failsWhenFull reports whether a model has an eligible backend that must not be overfilled.
func (s *Service) failsWhenFull(model string) bool {
	return s.cfg.Fleet.MayFailWhenFull() && slices.ContainsFunc(s.members(model), func(b *fleet.Backend) bool {
		return b.FailsWhenFull() && b.Eligibility() == fleet.Eligible
	})
}

// contestOf returns the verdict on a model's engines, or nil unless it decides the priorities.
func (s *Service) contestOf(model string) *fairness.Verdict {
	if !s.IsFair() {
		return nil
	}
	if v := s.cfg.Queue.Fairness.Verdict(s.cfg.Fleet.SlotSharing(model).Group); v.IsContested {
		return v
	}
	return nil
}

// Contests returns the heavy users who yield at this moment, and the users to whom they yield. A
// Contest.Group is the name of one model of those engines.
func (s *Service) Contests() []fairness.Contest {
	if !s.IsFair() || !s.LimitsRoom() {
		return nil
	}
	return s.cfg.Queue.Fairness.Contests(time.Now())
}

// openRequest counts a request toward its user's load.
func (s *Service) openRequest(q *query.Request, who fairness.Identity) fairness.Request {
	size := fairness.Size{PromptTokens: q.Bytes / bytesPerToken, MaxOutputTokens: q.MaxOutputTokens}
	if q.Work == query.WorkAnswer {
		size.Responses = min(max(q.Sequences, 1), fleet.MaxRunning)
		size.Streams = !q.Unstreamed && size.Responses == 1
	}
	return s.cfg.Queue.Fairness.Open(s.cfg.Fleet.SlotSharing(q.Model).Group, who, size, time.Now())
}

// LearnOutcome passes the record of an ended request on to its user's figures. counted is the
// request's last RoomUse.Counted.
func (s *Service) LearnOutcome(r *observe.Record, cachedTokens int64, counted *fairness.Request) {
	if *counted == (fairness.Request{}) {
		return
	}
	o := fairness.Outcome{
		ComputedTokens: max(r.PromptTokens-max(cachedTokens, 0), 0), CachedTokens: max(cachedTokens, 0),
		OutputTokens: max(r.OutputTokens, 0),
		Name:         fairness.Name{Tenant: r.Tenant, Key: r.Key},
	}
	if len(r.User) <= maxUserName {
		o.Name.User = r.User
	}
	if r.Streamed && r.End == observe.EndWhole && r.FirstByte > 0 {
		o.FirstToken = r.FirstByte - r.Sent
		o.Writing = r.Duration - r.FirstByte
		o.TimePerToken = s.timePerToken(r.Tenant)
	}
	counted.Learn(&o, r.Began.Add(r.Duration))
}
