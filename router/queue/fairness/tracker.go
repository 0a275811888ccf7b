package fairness

import (
	"maps"
	"slices"
	"sync"
	"time"

	"kvca/state"
	"kvca/state/queuemsg"
)

const (
	// ReportInterval is how often Tracker.Judge expects a call with isReportDue.
	ReportInterval = time.Second
	// maxGroups and maxUsers bound the groups, and the users of each. Further ones are not counted,
	// and so never yield.
	maxGroups = 4096
	maxUsers  = 16384
)

// Tracker counts the requests of each user in each group of engines. Its methods may be called from
// any goroutine.
type Tracker struct {
	// Due is signalled when Judge should run before its next interval, as when a script starts.
	Due chan struct{}

	mu     sync.Mutex
	groups map[string]*group
}

// NewTracker returns a Tracker without users.
func NewTracker() *Tracker {
	return &Tracker{Due: make(chan struct{}, 1), groups: make(map[string]*group)}
}

// findGroup adds the group if it is new. It returns nil beyond maxGroups. The caller holds the lock.
func (t *Tracker) findGroup(name string, now time.Time) *group {
	if t.groups[name] == nil && len(t.groups) < maxGroups {
		t.groups[name] = newGroup(now)
	}
	return t.groups[name]
}

// Request is an open request. The zero value counts for no user, and its methods do nothing.
type Request struct {
	tracker         *Tracker
	user            *user
	work, responses int64
	isRunning       bool
}

// Open counts a request until Close.
func (t *Tracker) Open(group string, who Identity, size Size, now time.Time) Request {
	t.mu.Lock()
	defer t.mu.Unlock()
	g := t.findGroup(group, now)
	if g == nil {
		return Request{}
	}
	u := g.users[who.ID]
	if u == nil {
		if len(g.users) >= maxUsers {
			return Request{}
		}
		u = &user{group: g}
		g.users[who.ID] = u
		if size.Streams && !g.isKnownToPeers(who.ID) {
			u.presentUntil = now.Add(newcomerTime)
		}
	}
	r := Request{tracker: t, user: u, work: u.expectedWork(&size), responses: size.Responses}
	u.Identity = who
	u.seenAt = now
	u.requests++
	u.load += r.work
	g.waiting++
	if size.Streams {
		_, isHeavy := g.verdict.heavy[who.ID]
		u.addStream(isHeavy)
	}
	if u.requests >= u.judgedRequests+manyRequests {
		state.Wake(t.Due)
	}
	return r
}

// Start records that an engine has got the request.
func (r *Request) Start() {
	if r.user == nil {
		return
	}
	r.tracker.mu.Lock()
	defer r.tracker.mu.Unlock()
	r.isRunning = true
	r.user.running += r.work
	r.user.group.waiting--
}

// Close undoes Open and Start. Call it once.
func (r *Request) Close() {
	if r.user == nil {
		return
	}
	r.tracker.mu.Lock()
	defer r.tracker.mu.Unlock()
	r.user.requests--
	r.user.load -= r.work
	if r.isRunning {
		r.user.running -= r.work
	} else {
		r.user.group.waiting--
	}
}

// Learn records what the request has really taken. It may follow Close.
func (r *Request) Learn(o *Outcome, now time.Time) {
	if r.user == nil {
		return
	}
	r.tracker.mu.Lock()
	defer r.tracker.mu.Unlock()
	r.user.addOutcome(o, r.responses, now)
	if o.Writing > 0 && o.OutputTokens > 1 {
		r.user.group.timeStream(o, now)
	}
}

// Verdict returns the group's verdict as of the last call of Judge.
func (t *Tracker) Verdict(group string) *Verdict {
	t.mu.Lock()
	defer t.mu.Unlock()
	if g := t.groups[group]; g != nil {
		return g.verdict
	}
	return new(Verdict)
}

// Judgement is the result of Tracker.Judge.
type Judgement struct {
	// IsContested says that any group is contested. HasChanged says that some requests have another
	// priority now.
	IsContested, HasChanged bool
	// NewContests has the groups that have just become contested.
	NewContests []string
	// Reports must be broadcast to the peers.
	Reports []*queuemsg.Message
}

// Judge renews all verdicts. It calls readEngines for each group, without holding the lock.
func (t *Tracker) Judge(readEngines func(group string) Engines, isReportDue bool, now time.Time) (j Judgement) {
	t.mu.Lock()
	names := slices.Collect(maps.Keys(t.groups))
	t.mu.Unlock()
	for _, name := range names {
		t.judgeGroup(&j, name, readEngines(name), isReportDue, now)
	}
	return j
}

func (t *Tracker) judgeGroup(j *Judgement, name string, e Engines, isReportDue bool, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	g := t.groups[name]
	before := g.verdict
	if report := g.judge(e, isReportDue, now); report != nil && len(name) <= queuemsg.MaxName {
		j.Reports = append(j.Reports, &queuemsg.Message{Op: queuemsg.UserLoads, Pool: name, Users: report})
	}
	if g.verdict.IsContested && !before.IsContested {
		j.NewContests = append(j.NewContests, name)
	}
	j.IsContested = j.IsContested || g.verdict.IsContested
	j.HasChanged = j.HasChanged || !g.verdict.ordersLike(before)
	if len(g.users) == 0 && len(g.peers) == 0 {
		delete(t.groups, name)
	}
}

// HandleReport keeps a peer's message of the kind queuemsg.UserLoads.
func (t *Tracker) HandleReport(node string, m *queuemsg.Message, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	g := t.findGroup(m.Pool, now)
	if g == nil {
		return
	}
	if last, isKnown := g.peers[node]; !isKnown || !hasSameState(last.UserReport, m.Users) {
		state.Wake(t.Due)
	}
	g.peers[node] = peerReport{m.Users, now}
}

// Contest names the users of a contested group that have sent requests through this node.
type Contest struct {
	Group string
	// Yielding has the heavy users who yield, and Protected has the users above them
	// who stream. A user is missing until a request has ended.
	Yielding, Protected []Name
}

// Contests returns the groups in which users yield, in no order.
func (t *Tracker) Contests(now time.Time) (contests []Contest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, g := range t.groups {
		if g.verdict.hasYielding() {
			c := g.contest(now)
			c.Group = name
			contests = append(contests, c)
		}
	}
	return contests
}
