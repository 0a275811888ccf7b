// Package stored knows which backend keeps a response of /v1/responses, and which tenant made it.
//
// A node that does not know the backend asks all of them. If none has the response, a retrieval gets 404 and a
// follow-up the engine's own error. For vLLM and SGLang the tenant is marked in the id, by request_id. For other
// engines only the node that forwarded the response knows its tenant.
package stored

import (
	"slices"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/router"
)

// Bounds on what is remembered of stored responses, which take about 200 bytes each.
const (
	maxResponseLocations = 1 << 16
	maxAbsent            = 1 << 12
	maxResponseID        = 128 // bytes; longer ids are not remembered
)

// responseLocation is the backend that stores a response, and the tenant that made it ("" for none).
type responseLocation struct{ backend, tenant string }

// Locator finds the backend that stores a response of /v1/responses. It remembers ids, the least
// recently used evicted first, and asks the backends about others.
type Locator struct {
	pool     *backend.Pool
	results  *prometheus.CounterVec // of searches
	cache    *lru.Cache[string, responseLocation]
	absent   *lru.Cache[string, time.Time] // when a search found nothing
	searches chan struct{}                 // semaphore
}

// NewLocator returns an empty locator. results counts searches by their outcome.
func NewLocator(pool *backend.Pool, results *prometheus.CounterVec) *Locator {
	cache, _ := lru.New[string, responseLocation](maxResponseLocations) // fails only for a size below one
	absent, _ := lru.New[string, time.Time](maxAbsent)
	return &Locator{pool, results, cache, absent, make(chan struct{}, MaxSearches)}
}

// Put remembers the backend and the tenant ("" for none) of a response.
func (p *Locator) Put(response, backendID, tenant string) {
	if len(response) <= maxResponseID {
		p.cache.Add(response, responseLocation{backendID, tenant})
	}
}

// madeBy reports whether the response is remembered as the tenant's.
func (p *Locator) madeBy(response, tenant string) bool {
	of, known := p.cache.Peek(response)
	return known && of.tenant == tenant
}

func (p *Locator) isAbsent(response string, now time.Time) bool {
	since, known := p.absent.Get(response)
	return known && now.Sub(since) < absentTime
}

// cachedBackend returns the backend that is remembered for a response, or nil if it is not among these.
func (p *Locator) cachedBackend(response string, among []*router.Backend) *router.Backend {
	of, _ := p.cache.Get(response) // no backend has an empty ID
	return backendByID(among, of.backend)
}

// backendByID returns the backend with that ID, or nil.
func backendByID(among []*router.Backend, id string) *router.Backend {
	if i := slices.IndexFunc(among, func(b *router.Backend) bool { return b.ID == id }); i >= 0 {
		return among[i]
	}
	return nil
}

// Unavailable is the error where only a backend that is down can have the response.
func Unavailable(id string) *apierror.Error {
	e := apierror.Unavailable("response_unavailable", "The backend that keeps the response "+apierror.Quote(id)+" is unavailable. Try again, or send the whole conversation instead.")
	e.Param = "response_id"
	return e
}
