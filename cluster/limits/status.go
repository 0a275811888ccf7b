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

// KeyStatus is one key of limits as this node knows it.
type KeyStatus struct {
	Key   string `json:"key"`
	Owner string `json:"owner"`
	Limit Rates  `json:"limit"`
	// Here is this node's use. Cluster is that of all nodes, and is set only at the owner.
	Here    Rates  `json:"here"`
	Cluster *Rates `json:"cluster,omitempty"`
	// Degraded says that this node did without the owner within the last second.
	Degraded bool `json:"degraded,omitempty"`
}

// Rates is a limit (0 means unlimited) or its current use.
type Rates struct {
	RequestsPerSecond float64 `json:"requests_per_second"`
	TokensPerSecond   float64 `json:"tokens_per_second"`
	Concurrent        int     `json:"concurrent"`
}

func ratesOf(u quota.Use) Rates {
	return Rates{RequestsPerSecond: u.Requests, TokensPerSecond: u.Tokens, Concurrent: u.Concurrent}
}

// Status lists the busiest keys that this node knows, up to most.
func (q *Quotas) Status(most int) []KeyStatus {
	now, v := q.host.Now(), q.host.View()
	var list []KeyStatus
	q.eachKey(func(_ *quotaShard, k *quotaKey) {
		q.updateOwner(k, v, now)
		list = append(list, k.status(v, now))
	})
	slices.SortFunc(list, func(a, b KeyStatus) int {
		return cmp.Or(cmp.Compare(b.used(), a.used()), strings.Compare(a.Key, b.Key))
	})
	return list[:min(max(most, 0), len(list))]
}

func (s *KeyStatus) used() float64 {
	if s.Cluster != nil {
		return s.Cluster.RequestsPerSecond
	}
	return s.Here.RequestsPerSecond
}

func (k *quotaKey) status(v *cluster.View, now time.Duration) KeyStatus {
	l := k.share.Limit()
	s := KeyStatus{Key: k.name, Owner: v.OwnerName(k.name), Here: ratesOf(k.share.Used(now)), Degraded: k.isDegraded(now)}
	if k.ownerState != nil {
		if own := k.ownerState.Limit(); !own.None() {
			l = own
		}
		all := ratesOf(k.ownerState.Used(now))
		s.Cluster = &all
	}
	s.Limit = Rates{RequestsPerSecond: l.Requests, TokensPerSecond: l.Tokens, Concurrent: l.Concurrent}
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
