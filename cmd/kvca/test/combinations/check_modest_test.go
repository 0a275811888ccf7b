package combinations

import (
	"bytes"
	"cmp"
	"slices"
)

// burst returns the burst allowance, in seconds of the rate.
func (l limits) burst() float64 { return cmp.Or(l.Burst, 1) }

// drawModestTenant gives a tenant low rate limits and a large burst allowance, which covers its
// traffic.
func drawModestTenant(s *scenario, _ dice) {
	s.withTenants()[1].Limits = limits{Requests: 0.2, Tokens: 500, Burst: 1800}
}

// checkModest checks that a tenant gets no rate limit error while all its traffic so far would fit
// into half of its rates and burst. No incident excuses such an error.
func (w *world) checkModest(t *tenantSpec) {
	l := t.Limits
	if l == (limits{}) || l.Concurrent > 0 || t.PerModel != nil || t.PerUser != (limits{}) {
		return
	}
	sent := slices.DeleteFunc(slices.Clone(w.requests), func(r *request) bool { return r.tenant != t || r.gateway == nil })
	slices.SortFunc(sent, func(a, b *request) int { return cmp.Compare(a.from, b.from) })
	var requests, tokens float64 // the deficits of token buckets that refill at half the rates
	for i, r := range sent {
		passed := (r.from - sent[max(i-1, 0)].from).Seconds()
		requests = max(requests-passed*l.Requests/2, 0) + 1
		tokens = max(tokens-passed*l.Tokens/2, 0) + float64(max(r.estimate(), r.cost()))
		if l.Requests > 0 && requests > l.Requests*l.burst()/2 || l.Tokens > 0 && tokens > l.Tokens*l.burst()/2 {
			// Requests that were sent at about the same time may have arrived in a different order.
			sent = slices.DeleteFunc(sent[:i], func(other *request) bool { return other.from+onItsWay > r.from })
			break
		}
	}
	for _, r := range sent {
		if w.nodeChanged(r.span) {
			w.judge(promiseModest)
		}
		if bytes.Contains(r.answer, []byte("rate_limit_exceeded")) {
			w.fail(promiseModest, "%v", r)
		}
	}
}
