package limits

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster"
	"kvca/state/collect"
	"kvca/state/quota"
)

// Status lists the busiest keys that this node knows, up to most.
func (q *Quotas) Status(most int) []quota.Status {
	now, v := q.host.Now(), q.host.View()
	var list []quota.Status
	q.eachKey(func(_ *quotaShard, k *quotaKey) {
		q.updateOwner(k, v, now)
		list = append(list, k.status(v, now))
	})
	used := func(s quota.Status) float64 { return cmp.Or(s.Cluster, &s.Here).Requests }
	slices.SortFunc(list, func(a, b quota.Status) int {
		return cmp.Or(cmp.Compare(used(b), used(a)), strings.Compare(a.Tenant, b.Tenant), strings.Compare(a.Model, b.Model))
	})
	return list[:min(max(most, 0), len(list))]
}

func (k *quotaKey) status(v *cluster.View, now time.Duration) quota.Status {
	l := k.share.Limit()
	s := quota.Status{Owner: v.OwnerName(k.name), Here: k.share.Used(now), Degraded: k.isDegraded(now)}
	s.Tenant, s.Model, _ = strings.Cut(k.name, "\n")
	if k.ownerState != nil {
		if own := k.ownerState.Limit(); !own.None() {
			l = own
		}
		s.Cluster = new(k.ownerState.Used(now))
	}
	s.Limit = quota.Rates{Requests: l.Requests, Tokens: l.Tokens, Concurrent: l.Concurrent}
	return s
}

// quotaMetrics counts asks and degraded decisions.
type quotaMetrics struct {
	granted, refused, disputed prometheus.Counter

	degraded *prometheus.CounterVec // by reason
}

func newQuotaMetrics(reg prometheus.Registerer) *quotaMetrics {
	f := collect.With(reg)
	asks := f.CounterVec("kvca_cluster_limit_asks_total",
		"Answers of other nodes to requests for quota: granted, refused, disputed (that node does not think that it owns the key).", "answer")
	degraded := f.CounterBy("kvca_cluster_limit_degraded_total",
		"Requests decided by this node's share of a limit, by why the key's owner was unavailable; full: there was no room for the key, and no limit.", "reason",
		"full", cluster.ReasonDown, cluster.ReasonHung, cluster.ReasonTimeout, cluster.ReasonBusy, cluster.ReasonDisputed, cluster.ReasonGone)
	return &quotaMetrics{asks.WithLabelValues("granted"), asks.WithLabelValues("refused"), asks.WithLabelValues("disputed"), degraded}
}

// count counts an answer.
func (m *quotaMetrics) count(g *quota.Grant) {
	if g.Given == (quota.Amount{}) && g.Why != quota.Nothing {
		m.refused.Inc()
		return
	}
	m.granted.Inc()
}
