package prompt

import (
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/internal/clusterstatus"
	"kvca/router"
	"kvca/state/collect"
	"kvca/state/prefixchange"
)

const (
	// Status lists at most maxPrefixChanges, each for prefixChangeShown after its last request.
	maxPrefixChanges  = 16
	prefixChangeShown = 10 * time.Minute
)

// PrefixChanges reports conversations that lose their cache by changing their own prefix.
type PrefixChanges struct {
	detector   *prefixchange.Detector
	router     *router.Router
	lostTokens *prometheus.CounterVec

	mu     sync.Mutex
	recent []clusterstatus.PrefixChange // the latest first
}

func newPrefixChanges(r *router.Router, reg prometheus.Registerer) *PrefixChanges {
	return &PrefixChanges{
		detector: prefixchange.New(), router: r,
		lostTokens: collect.With(reg).CounterVec("kvca_prefix_change_lost_tokens_total",
			"Estimated prompt tokens that engines must compute again because a conversation's tools or system text changed between turns.", "model"),
	}
}

// observe compares an admitted request with its conversation's last turn.
func (p *PrefixChanges) observe(r *reader) {
	if r.conversation == 0 {
		return
	}
	change := p.detector.Observe(r.conversation, &r.parser.outline)
	if change.Where == "" {
		return
	}
	c := clusterstatus.PrefixChange{
		Model: r.Parsed.Model, Tenant: r.models.caller.Name(), Where: change.Where, Requests: 1,
		LostTokens: p.router.Tokens(r.Parsed.Model, int64(change.LostBytes)), Last: time.Now(),
	}
	r.Call.Record.LostTokens = c.LostTokens
	p.lostTokens.WithLabelValues(c.Model).Add(float64(c.LostTokens))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropOld()
	if i := slices.IndexFunc(p.recent, func(o clusterstatus.PrefixChange) bool { return o.Model == c.Model && o.Tenant == c.Tenant }); i >= 0 {
		c.Requests += p.recent[i].Requests
		c.LostTokens += p.recent[i].LostTokens
		p.recent = slices.Delete(p.recent, i, i+1)
	}
	p.recent = slices.Insert(p.recent[:min(len(p.recent), maxPrefixChanges-1)], 0, c)
}

// dropOld removes what is no longer shown. The caller holds mu.
func (p *PrefixChanges) dropOld() {
	p.recent = slices.DeleteFunc(p.recent, func(c clusterstatus.PrefixChange) bool { return time.Since(c.Last) > prefixChangeShown })
}

// List returns the recent changes, the latest first.
func (p *PrefixChanges) List() []clusterstatus.PrefixChange {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropOld()
	return slices.Clone(p.recent)
}

// explain says where a request parts from its conversation's last turn, "" if it does not.
func (p *PrefixChanges) explain(r *reader) string {
	if r.conversation == 0 {
		return ""
	}
	return p.detector.Peek(r.conversation, &r.parser.outline).Where
}
