package tenant

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/state/quota"
)

// limiterMetrics counts requests that have limits. Tenant labels come from the keys file, never
// from a client.
type limiterMetrics struct {
	decisions [2][4]prometheus.Counter // degraded, why

	mu      sync.RWMutex
	tenants map[string]*tenantMetrics
}

// tenantMetrics are one tenant's.
type tenantMetrics struct {
	name    string
	decided [4]atomic.Int64 // by why they were rejected; quota.Nothing for admitted
	// duration is a moving average of how long the tenant's requests count toward a concurrency
	// limit.
	duration atomic.Int64
}

// addDuration may lose a sample to a concurrent call, which does the average no harm.
func (t *tenantMetrics) addDuration(d time.Duration) {
	mean := cmp.Or(t.duration.Load(), int64(d))
	t.duration.Store(mean + (int64(d)-mean)/8)
}

// maxRetryAfter is the longest Retry-After that the SDKs of OpenAI and Anthropic obey.
const maxRetryAfter = time.Minute

// timeForPermit estimates when a concurrency limit admits a request after some waiters.
func (t *tenantMetrics) timeForPermit(waiters, limit int) time.Duration {
	return min(time.Duration(t.duration.Load())*time.Duration(waiters+1)/time.Duration(max(limit, 1)), maxRetryAfter)
}

const (
	// maxSeries bounds the tenants that have series of their own; others share one. It leaves
	// capacity for tenants that have left the keys file.
	maxSeries    = maxTenants + 500
	otherTenants = "(others)"
)

// results are the label values of decisions: normal ones, then degraded ones.
var results = [2][4]string{
	{"granted", "refused_requests", "refused_tokens", "refused_concurrency"},
	{"degraded_granted", "degraded_refused_requests", "degraded_refused_tokens", "degraded_refused_concurrency"},
}

var refusals = []quota.Why{quota.Requests, quota.Tokens, quota.Concurrency}

func newLimiterMetrics(reg prometheus.Registerer) *limiterMetrics {
	f := collect.With(reg)
	m := &limiterMetrics{tenants: make(map[string]*tenantMetrics)}
	if reg != nil {
		if err := reg.Register(m.tenantCollector()); err != nil {
			panic(err) // as for the factory's metrics
		}
	}
	decisions := f.CounterVec("kvca_limit_decisions_total", "Requests of tenants with limits by result: granted, or refused_ and the limit that was hit; with degraded_ before it if the key's owner was unavailable and this node used its share.", "result")
	for degraded, row := range results {
		for why, result := range row {
			m.decisions[degraded][why] = decisions.WithLabelValues(result)
		}
	}
	return m
}

func (m *limiterMetrics) tenantCollector() prometheus.Collector {
	table := collect.Rows(m.all, func(t *tenantMetrics) []string { return []string{t.name} }, "tenant")
	table.Counter("kvca_tenant_admitted_total", "Requests of the tenant that were within its limits; those of tenants without limits are not counted.",
		func(t *tenantMetrics) float64 { return float64(t.decided[quota.Nothing].Load()) })
	table.CounterVec("kvca_tenant_refused_total", "Requests of the tenant that were rejected, by the rate limit that was hit: requests, tokens or concurrency.", "why",
		func(t *tenantMetrics, emit collect.Emit) {
			for _, why := range refusals {
				emit(why.String(), float64(t.decided[why].Load()))
			}
		})
	return table
}

func (m *limiterMetrics) all() []*tenantMetrics {
	m.mu.RLock()
	list := slices.Collect(maps.Values(m.tenants))
	m.mu.RUnlock()
	slices.SortFunc(list, func(a, b *tenantMetrics) int { return cmp.Compare(a.name, b.name) })
	return list
}

// of gives a tenant's series.
func (m *limiterMetrics) of(tenant string) *tenantMetrics {
	m.mu.RLock()
	t := m.tenants[tenant]
	m.mu.RUnlock()
	if t != nil {
		return t
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.tenants) >= maxSeries {
		tenant = otherTenants
	}
	if t = m.tenants[tenant]; t == nil {
		t = &tenantMetrics{name: tenant}
		m.tenants[tenant] = t
	}
	return t
}

// decided counts a decision.
func (m *limiterMetrics) decided(t *tenantMetrics, v quota.Verdict) {
	degraded := 0
	if v.Degraded {
		degraded = 1
	}
	m.decisions[degraded][v.Why].Inc()
	t.decided[v.Why].Add(1)
}
