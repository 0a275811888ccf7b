package finding

import (
	"fmt"
	"slices"
	"time"

	"kvca/proxy/status/accounting"
)

// longWait is a wait that counts as a problem, in the gateway or in an engine. The alert
// KVCALongWaits has the same.
const longWait = 10 * time.Second

func queueProblem(s *Status, p *problems) {
	if s.QueueProblem != "" {
		p.add(Warning, "%s", s.QueueProblem)
	}
}

// gatewayWaits names the tenants that wait long, or the models where clients have no tenant. Work
// that gives way to higher priorities is meant to wait, so it gets only a note while it makes
// progress. The note does not blame the higher priorities: they may hold nearly nothing, while the
// work fills the engines by itself.
func gatewayWaits(s *Status, p *problems) {
	usage := &s.Usage
	rows := usage.Tenants
	if !usage.HasTenants() {
		rows = usage.Models
	}
	var unwanted, intended longWaits
	hasYielding := slices.ContainsFunc(s.Findings, func(f Finding) bool { return f.Kind == UserYields })
	for _, row := range rows {
		switch flex := row.Flex; {
		case (row.BehindHigherPriority || hasYielding) && row.MakesProgress():
			intended.add(row.Name, row.Waiting, row.LongestWait)
		case flex.Running+flex.Answered == 0:
			unwanted.add(row.Name, row.Waiting, row.LongestWait)
		case flex.OthersLongestWait >= longWait.Seconds():
			unwanted.add(row.Name, row.Waiting-flex.Waiting, flex.OthersLongestWait)
		default:
			intended.add(row.Name+" (flex)", flex.Waiting, row.LongestWait)
		}
	}
	unwanted.report(p, Warning, "waiting")
	intended.report(p, Note, "of a lower priority waiting for capacity")
}

// longWaits sums up the rows whose oldest request has waited for longWait.
type longWaits struct {
	names          []string
	requests       int64
	longestSeconds float64
}

func (w *longWaits) add(name string, requests int64, longestSeconds float64) {
	if longestSeconds >= longWait.Seconds() {
		w.names = append(w.names, name)
		w.requests += requests
		w.longestSeconds = max(w.longestSeconds, longestSeconds)
	}
}

func (w *longWaits) report(to *problems, level, how string) {
	if len(w.names) > 0 {
		to.add(level, "%s %s, for up to %.0f s: %s", plural(w.requests, "request"), how, w.longestSeconds, someNames(w.names))
	}
}

// engineWaits names the engines in whose own queues requests wait long, as they do without
// --max-active.
func engineWaits(s *Status, p *problems) {
	var (
		ids     []string
		waiting int64
		longest time.Duration
	)
	for i := range s.Backends {
		if b := &s.Backends[i]; b.engineWait() >= longWait {
			ids = append(ids, b.ID)
			waiting += int64(b.backlog())
			longest = max(longest, b.engineWait())
		}
	}
	if len(ids) > 0 {
		p.add(Warning, "%s waiting inside engines, for about %.0f s: %s", plural(waiting, "request"), longest.Seconds(), someNames(ids))
	}
}

// hiddenQueues names the engines in which requests seem to wait long, although their number is
// unknown.
func hiddenQueues(s *Status, p *problems) {
	var ids []string
	var longestMS float64
	for i := range s.Backends {
		if b := &s.Backends[i]; b.hasHiddenQueue() {
			ids = append(ids, b.ID)
			longestMS = max(longestMS, *b.Figures.TTFT)
		}
	}
	if len(ids) > 0 {
		p.add(Warning, "first tokens take about %.0f s on busy engines without metrics, where requests may wait unseen: %s", longestMS/1000, someNames(ids))
	}
}

func sessionNotes(s *Status, p *problems) {
	for _, m := range s.Sessions {
		if m.Waiting > 0 {
			p.add(Note, "session admission is queueing sessions of %s: %d running, %d waiting, the longest for %.0f s. %s More cache ends the waits: "+
				"turn on or enlarge CPU offloading, or add engines", m.Model, m.Running, m.Waiting, m.LongestWaitS, effectOfTurns(&m))
		}
	}
}

// minShownGain is the least ModelSessions.Gain that is worth a figure.
const minShownGain = 1.05

func effectOfTurns(m *ModelSessions) string {
	switch {
	case m.Overloaded:
		return "They still evict each other."
	case m.Gain < minShownGain:
		return "Otherwise they would evict each other."
	}
	return fmt.Sprintf("Otherwise they would evict each other, and the engines would work about %.1f times as long.", m.Gain)
}

const (
	// faultyShare is the share of failed requests from which they are a fault, and no longer a
	// warning.
	faultyShare = .01
	// nearlyAll is the share of requests that must get a complete response. If that share gets no
	// response, it is a fault.
	nearlyAll = .95
	// minUnanswered keeps one user who stops a response, or mistypes a model, from raising a
	// warning at a quiet node.
	minUnanswered = 3
	// minStray is how many requests must have had no response before stray ones count. They must
	// also be the majority.
	minStray = 10
)

// queueRemedies say what to do about each rejection of the queue.
var queueRemedies = map[string]string{
	"queue_timeout": "add engines, or raise queue_wait in the keys file or the --config file, but keep it below the clients' timeout",
	"queue_full":    "add engines, or raise queue_size and queue_bytes in the --config file",
}

// unansweredRequests says what clients got, unless nearly all got a complete response and none a
// failure.
func unansweredRequests(s *Status, p *problems) {
	usage, total := &s.Usage, &s.Usage.Total
	u := countUnanswered(usage, true)
	if u.unanswered < minStray || u.share() <= .5 {
		u = countUnanswered(usage, false)
	}
	tooMany := u.unanswered >= minUnanswered && 1-u.share() < nearlyAll
	level := Warning
	if float64(total.Failed) >= faultyShare*float64(total.Requests) || tooMany && u.share() >= nearlyAll {
		level = Fault
	}
	switch {
	case tooMany:
		p.add(level, "%d of %s got no complete response in the last minute, most often %s (%d)%s",
			u.unanswered, plural(u.requests, "request"), u.commonest.Name, u.commonest.Requests, sourceOfErrors(s))
		if remedy := queueRemedies[u.commonest.Name]; remedy != "" {
			p.add(Note, "against %s, %s", u.commonest.Name, remedy)
		}
		rejectedUser(usage, p)
	case total.Failed > 0:
		p.add(level, "%d of %s failed in the last minute%s", total.Failed, plural(total.Requests, "request"), sourceOfErrors(s))
	}
}

// sourceOfErrors returns the end of a sentence about failed requests. It names the backend that had
// most of the last minute's errors, and is "" if there is none.
func sourceOfErrors(s *Status) string {
	var all int64
	for _, b := range s.Backends {
		all += b.Figures.Errors
	}
	for _, b := range s.Backends {
		if s.Usage.Total.Failed > 0 && 2*b.Figures.Errors > all {
			return "; most errors came from " + b.ID
		}
	}
	return ""
}

// rejectedUser names the user who got most of the rejections, so that one flood does not look like
// an outage.
func rejectedUser(usage *accounting.Overview, p *problems) {
	for _, user := range usage.Users {
		if 2*user.Refused > usage.Total.Refused {
			p.add(Note, "%d of the %d rejections with 429 went to one user: %s", user.Refused, usage.Total.Refused, printable(user.Name()))
		}
	}
}

// unansweredCount counts the requests without a complete response among some.
type unansweredCount struct {
	requests, unanswered int64
	commonest            accounting.Outcome
}

func (u unansweredCount) share() float64 { return float64(u.unanswered) / float64(max(u.requests, 1)) }

func countUnanswered(usage *accounting.Overview, withStray bool) unansweredCount {
	u := unansweredCount{requests: usage.Total.Requests}
	for _, o := range usage.Unanswered {
		if !withStray {
			o.Requests -= o.Stray
			u.requests -= o.Stray
		}
		u.unanswered += o.Requests
		if o.Requests > u.commonest.Requests {
			u.commonest = o
		}
	}
	return u
}
