package fairness

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"kvca/router/queue/pace"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

const (
	// congestionMemory is how long after the last sign of congestion a group counts as congested.
	congestionMemory = 30 * time.Second
	// slowFirstToken is the time inside an engine from which a stream's first token is slow.
	slowFirstToken = 2 * time.Second
	// reportLife is how long a peer's report counts. It covers two lost reports.
	reportLife = 3*ReportInterval + ReportInterval/2
)

// Engines is the state of a group's engines, with the requests of all nodes.
type Engines struct {
	// HasBacklog says that a new request would wait inside an engine.
	HasBacklog bool
	// IsQuiet says that the engines run so few requests that streams have their full speed.
	IsQuiet bool
}

// group has the users of one group of engines. Tracker.mu guards it.
type group struct {
	users   map[uint64]*user
	peers   map[string]peerReport // by node
	verdict *Verdict
	// waiting counts this node's open requests that no engine has yet.
	waiting int

	isQuiet bool
	// quietToken is the mean seconds per token on quiet engines, or 0. slowShare is the recent
	// fraction of slow streams.
	quietToken, slowShare float64
	// congestedUntil depends only on this node's own observations.
	congestedUntil time.Time

	judgedAt time.Time
	// own is this node's last report, without its users.
	own queuemsg.UserReport
}

type peerReport struct {
	*queuemsg.UserReport
	at time.Time
}

func newGroup(now time.Time) *group {
	return &group{users: make(map[uint64]*user), peers: make(map[string]peerReport), verdict: new(Verdict), judgedAt: now}
}

// isKnownToPeers reports whether a peer's report lists the user.
func (g *group) isKnownToPeers(id uint64) bool {
	for _, p := range g.peers {
		if slices.ContainsFunc(p.Users, func(u queuemsg.UserLoad) bool { return u.ID == id }) {
			return true
		}
	}
	return false
}

// timeStream judges the speed of a stream by the pacer's goal.
func (g *group) timeStream(o *Outcome, now time.Time) {
	perToken := o.Writing.Seconds() / float64(o.OutputTokens-1)
	if g.isQuiet {
		g.quietToken = average(g.quietToken, perToken)
	}
	slow := 0.0
	if o.FirstToken > slowFirstToken || perToken > cmp.Or(o.TimePerToken.Seconds(), pace.DefaultGoal(g.quietToken)) {
		slow = 1
	}
	g.slowShare += (slow - g.slowShare) / 2
	if g.slowShare >= 0.5 {
		g.congestedUntil = now.Add(congestionMemory)
	}
}

// age lets the users' figures decay, and forgets idle users and old reports.
func (g *group) age(now time.Time) {
	kept := math.Exp(-now.Sub(g.judgedAt).Seconds() / decayTime.Seconds())
	g.judgedAt = now
	for id, u := range g.users {
		u.finished *= kept
		if u.requests > 0 {
			u.seenAt = now
			continue
		}
		u.streams *= kept // only in pauses, or the slower a chat got, the less it would count
		if now.Sub(u.seenAt) > userMemory {
			delete(g.users, id)
		}
	}
	maps.DeleteFunc(g.peers, func(_ string, p peerReport) bool { return now.Sub(p.at) > reportLife })
}

// judge renews the verdict, and returns the report for the peers, or nil if none is due.
func (g *group) judge(e Engines, isReportDue bool, now time.Time) *queuemsg.UserReport {
	g.age(now)
	g.isQuiet = e.IsQuiet
	if e.HasBacklog || g.verdict.IsContested && g.waiting > 0 {
		g.congestedUntil = now.Add(congestionMemory)
	}
	report := queuemsg.UserReport{IsCongested: now.Before(g.congestedUntil)}
	isCongested, isContestedElsewhere := report.IsCongested, false
	for _, p := range g.peers {
		isCongested = isCongested || p.IsCongested
		isContestedElsewhere = isContestedElsewhere || p.IsContested
	}
	own := make([]queuemsg.UserLoad, 0, len(g.users))
	for _, u := range g.users {
		own = append(own, u.report(now))
		if isReportDue || u.requests > u.judgedRequests {
			u.judgedRequests = u.requests
		}
	}
	g.verdict = judge(g.addPeers(own), isCongested, g.own.IsContested)
	report.IsContested = g.verdict.IsContested
	g.verdict.IsContested = report.IsContested || isContestedElsewhere
	isNews := !hasSameState(&report, &g.own)
	g.own = report
	if !isNews && !(isReportDue && isCongested) {
		return nil
	}
	report.Users = shorten(own)
	return &report
}

func hasSameState(a, b *queuemsg.UserReport) bool {
	return a.IsCongested == b.IsCongested && a.IsContested == b.IsContested
}

// addPeers returns each user's sum over all nodes. It does not change own.
func (g *group) addPeers(own []queuemsg.UserLoad) []queuemsg.UserLoad {
	if len(g.peers) == 0 {
		return own
	}
	sums := make(map[uint64]queuemsg.UserLoad, len(own))
	for _, u := range own {
		sums[u.ID] = u
	}
	for _, p := range g.peers {
		for _, u := range p.Users {
			sum := sums[u.ID]
			u.Class = min(u.Class, waitlist.FlexClass)
			u.Requests += sum.Requests
			u.Load += sum.Load
			u.Work += sum.Work
			u.Streams += sum.Streams
			sums[u.ID] = u
		}
	}
	return slices.Collect(maps.Values(sums))
}

// shorten returns at most queuemsg.MaxUserLoads entries. It keeps the users with the most load, and
// replaces the others by one light user for each class, whose ID is the class.
func shorten(users []queuemsg.UserLoad) []queuemsg.UserLoad {
	const classes = waitlist.FlexClass + 1
	const listed = queuemsg.MaxUserLoads - classes
	if len(users) <= listed {
		return users
	}
	slices.SortFunc(users, func(a, b queuemsg.UserLoad) int { return cmp.Or(cmp.Compare(b.Load, a.Load), cmp.Compare(a.ID, b.ID)) })
	others := make(map[uint8]queuemsg.UserLoad)
	for _, u := range users[listed:] {
		sum := others[u.Class]
		others[u.Class] = queuemsg.UserLoad{
			ID: uint64(u.Class), Class: u.Class, Load: sum.Load + u.Load, Work: max(sum.Work, u.Work), Streams: sum.Streams + u.Streams,
		}
	}
	return slices.AppendSeq(users[:listed], maps.Values(others))
}

func (g *group) contest(now time.Time) (c Contest) {
	const recentStreams = 0.1 // one stream about a minute ago
	for id, u := range g.users {
		switch v := g.verdict; {
		case u.finished == 0: // it has no name yet
		case v.Yields(id):
			c.Yielding = append(c.Yielding, u.name)
		case v.rankOf(id, u.Class) < v.last && u.report(now).Streams >= recentStreams:
			c.Protected = append(c.Protected, u.name)
		}
	}
	return c
}
