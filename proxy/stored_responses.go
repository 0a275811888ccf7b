package proxy

import (
	"slices"
	"strings"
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

// responseLocator finds the backend that stores a response of /v1/responses. It remembers ids, the least
// recently used evicted first, and asks the backends about others.
type responseLocator struct {
	pool     *backend.Pool
	results  *prometheus.CounterVec // of searches
	cache    *lru.Cache[string, responseLocation]
	absent   *lru.Cache[string, time.Time] // when a search found nothing
	searches chan struct{}                 // semaphore
}

func newResponseLocator(pool *backend.Pool, results *prometheus.CounterVec) *responseLocator {
	cache, _ := lru.New[string, responseLocation](maxResponseLocations) // fails only for a size below one
	absent, _ := lru.New[string, time.Time](maxAbsent)
	return &responseLocator{pool, results, cache, absent, make(chan struct{}, maxSearches)}
}

func (p *responseLocator) put(response string, of responseLocation) {
	if len(response) <= maxResponseID {
		p.cache.Add(response, of)
	}
}

// madeBy reports whether the response is remembered as the tenant's.
func (p *responseLocator) madeBy(response, tenant string) bool {
	of, known := p.cache.Peek(response)
	return known && of.tenant == tenant
}

func (p *responseLocator) isAbsent(response string, now time.Time) bool {
	since, known := p.absent.Get(response)
	return known && now.Sub(since) < absentTime
}

// cachedBackend returns the backend that is remembered for a response, or nil if it is not among these.
func (p *responseLocator) cachedBackend(response string, among []*router.Backend) *router.Backend {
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

// pinStoredResponse restricts a request that names a stored response to the backend that has it.
func (x *exchange) pinStoredResponse() error {
	r, inPath := &x.routing, x.client.endpoint.hasResponseID
	id, param := r.parsed.PreviousResponseID, "previous_response_id"
	if inPath {
		id, _, _ = strings.Cut(x.client.r.URL.Path[len(responsesPrefix):], "/")
		param = "response_id"
	}
	if id == "" {
		return nil
	}
	if err := x.checkLimits(); err != nil { // a search is work for the backends
		return err
	}
	if !x.cfg.ShareResponses && !x.caller.ownsResponse(id, x.cfg.Key, x.p.responses) {
		return responseNotFound(id, param)
	}
	b, err := x.p.responses.findBackend(&x.client, x.caller.name(), id, r.backends)
	switch {
	case err != nil:
		return err
	case b == nil && inPath:
		return responseNotFound(id, param)
	case b == nil:
		return nil // an engine refuses it in its own words
	case b.Standing() == router.Unhealthy, b.Standing() == router.Starting:
		return responseUnavailable(id)
	}
	r.backends, r.request.Pin = []*router.Backend{b}, b
	return nil
}

// responseUnavailable is the error where only a backend that is down can have the response.
func responseUnavailable(id string) *apierror.Error {
	e := apierror.Unavailable("response_unavailable", "The backend that keeps the response "+apierror.Quote(id)+" can't be asked now. Try again, or send the whole conversation instead.")
	e.Param = "response_id"
	return e
}
