package prompt

import (
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/proxy/status/finding"
	"kvca/router"
	"kvca/router/ticket"
	"kvca/state/prefixchange"
)

const (
	// Status lists at most maxPrefixChanges, each for prefixChangeShown after its last request.
	maxPrefixChanges  = 16
	prefixChangeShown = 10 * time.Minute
)

// PrefixChanges reports conversations that lose their cache because their client or a chat template
// changes their prefix. The detector keeps each conversation's tools and system text from its last
// turn, and says where the next turn differs. A reader's conversation is the hash that identifies
// it, and 0 for a request without messages. Changes by a template are found by the router, from the
// engine's count of cached tokens.
type PrefixChanges struct {
	detector   *prefixchange.Detector
	router     *router.Router
	lostTokens *prometheus.CounterVec

	mu     sync.Mutex
	recent []finding.PrefixChange // the latest first
}

func newPrefixChanges(r *router.Router, reg prometheus.Registerer) *PrefixChanges {
	return &PrefixChanges{
		detector: prefixchange.New(), router: r,
		lostTokens: collect.With(reg).CounterVec("kvca_prefix_change_lost_tokens_total",
			"Estimated prompt tokens that engines must compute again because a conversation's tools, system text or reasoning changed between turns.", "model"),
	}
}

// observe compares an admitted request with its conversation's last turn, or with another request
// of its tenant and model.
func (p *PrefixChanges) observe(r *reader) {
	if r.conversation == 0 {
		return
	}
	change, isNew := p.detector.ObserveInScope(r.scope, r.conversation, &r.parser.outline)
	r.Request.HasNewHead = isNew
	if change.Where == "" {
		return
	}
	r.Request.ReplacedBytes = int64(change.ReplacedBytes)
	p.add(r.Prompt, finding.PrefixChange{Where: change.Where, LostTokens: p.router.Tokens(r.Parsed.Model, int64(change.LostBytes))})
}

// rewrittenParts has PrefixChange.Where for each cause.
var rewrittenParts = map[ticket.RewriteCause]string{
	ticket.MovedSystemText:  "the end of the system text",
	ticket.DroppedReasoning: "the start of the last tool loop",
	ticket.DroppedTools:     "the tools",
}

// add counts the change of one prompt. c has its cause, its position and its cost.
func (p *PrefixChanges) add(of *Prompt, c finding.PrefixChange) {
	c.Model = of.Parsed.Model
	c.Tenant = of.Call.Caller.Name()
	c.Requests = 1
	c.Last = time.Now()
	of.Call.Record.LostTokens = c.LostTokens
	p.lostTokens.WithLabelValues(c.Model).Add(float64(c.LostTokens))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropOld()
	if i := slices.IndexFunc(p.recent, func(o finding.PrefixChange) bool {
		return o.Model == c.Model && o.Tenant == c.Tenant && o.Cause == c.Cause
	}); i >= 0 {
		c.Requests += p.recent[i].Requests
		c.LostTokens += p.recent[i].LostTokens
		p.recent = slices.Delete(p.recent, i, i+1)
	}
	p.recent = slices.Insert(p.recent[:min(len(p.recent), maxPrefixChanges-1)], 0, c)
}

// dropOld removes what is no longer shown. The caller holds mu.
func (p *PrefixChanges) dropOld() {
	p.recent = slices.DeleteFunc(p.recent, func(c finding.PrefixChange) bool { return time.Since(c.Last) > prefixChangeShown })
}

// List returns the recent changes, the latest first.
func (p *PrefixChanges) List() []finding.PrefixChange {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropOld()
	return slices.Clone(p.recent)
}

// explain says where a request diverges from its conversation's last turn, "" if it does not.
func (p *PrefixChanges) explain(r *reader) string {
	if r.conversation == 0 {
		return ""
	}
	return p.detector.Peek(r.conversation, &r.parser.outline).Where
}
