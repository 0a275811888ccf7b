package clusterstatus

import "kvca/proxy/internal/accounting"

const (
	// faultyShare is the share of failed requests from which they are a fault, and no longer a warning.
	faultyShare = .01
	// nearlyAll is the share of requests that must get a whole answer. If that share gets none, it is a fault.
	nearlyAll = .95
	// minUnanswered keeps one user who stops an answer, or mistypes a model, from raising a warning at a quiet node.
	minUnanswered = 3
	// minStray is how many requests must have had no answer before stray ones count. They must also be most of all.
	minStray = 10
)

// queueRemedies say what to do about each refusal of the queue.
var queueRemedies = map[string]string{
	"queue_timeout": "add engines, or raise queue_wait in the keys file or the --config file, but keep it below the clients' timeout",
	"queue_full":    "add engines, or raise queue_size and queue_bytes in the --config file",
}

// addUnanswered says what clients got, unless nearly all got a whole answer and none a failure.
func (p *problems) addUnanswered(usage *accounting.Overview) {
	total := &usage.Total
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
		p.add(level, "%d of %s got no whole answer in the last minute, most often %s (%d)",
			u.unanswered, plural(u.requests, "request"), u.commonest.Name, u.commonest.Requests)
		if remedy := queueRemedies[u.commonest.Name]; remedy != "" {
			p.add(Note, "against %s, %s", u.commonest.Name, remedy)
		}
	case total.Failed > 0:
		p.add(level, "%d of %s failed in the last minute", total.Failed, plural(total.Requests, "request"))
	}
}

// unansweredCount counts the requests without a whole answer among some.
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
