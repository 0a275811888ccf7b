// Package stored knows which backend keeps a response of /v1/responses, and which tenant made it.
//
// A node that does not know the backend asks all of them. If none has the response, a retrieval
// gets 404 and a follow-up gets the engine's own error. For vLLM and SGLang the tenant is marked in
// the id, by request_id. A provider's id gets a signature: see Sign. For other backends the locator
// knows only the responses that its own node has forwarded: see prompt.Prompt.ShareOwner.
package stored

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dchest/siphash"
	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/panics"
	"kvca/proxy/backend"
	"kvca/proxy/request/apierror"
	"kvca/router/fleet"
	"kvca/state/chain"
)

// Bounds on what is remembered of stored responses, which take about 200 bytes each.
const (
	maxResponseLocations = 1 << 16
	maxAbsent            = 1 << 12
	maxResponseID        = 128 // bytes; longer ids are not remembered
)

// responseLocation is the backend that stores a response, and the tenant that made it ("" for
// none).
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
	// This fails only for a size below one.
	cache, _ := lru.New[string, responseLocation](maxResponseLocations)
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

// cachedBackend returns the backend that is remembered for a response, or nil if it is not among
// these.
func (p *Locator) cachedBackend(response string, among []*fleet.Backend) *fleet.Backend {
	of, _ := p.cache.Get(response) // no backend has an empty ID
	return backendByID(among, of.backend)
}

// backendByID returns the backend with that ID, or nil.
func backendByID(among []*fleet.Backend, id string) *fleet.Backend {
	if i := slices.IndexFunc(among, func(b *fleet.Backend) bool { return b.ID == id }); i >= 0 {
		return among[i]
	}
	return nil
}

// Unavailable is the error for when only a backend that is down can have the response.
func Unavailable(id string) *apierror.Error {
	e := apierror.Unavailable("response_unavailable", "The backend that stores the response "+apierror.Quote(id)+" is unavailable. Try again, or send the whole conversation instead.")
	e.Param = "response_id"
	return e
}

// A response that an engine keeps belongs to the tenant that made it. Engines that store responses
// (vLLM, SGLang) give it the id that the request's request_id asks for. The gateway sets that, with
// the tenant's mark in its second half. So any node can tell which tenant owns a response, even
// after a restart, without any state. Ids of other engines are remembered by the node that
// forwarded the response.

const responseIDPrefix = "resp_"

// NewID makes an id of 64 random bits and the tenant's mark, in hex as engines write ids.
func NewID(key chain.Key, tenant string) string {
	var random [8]byte
	rand.Read(random[:]) // never fails: the runtime ends the program first
	n := binary.LittleEndian.Uint64(random[:])
	return fmt.Sprintf("%s%016x%016x", responseIDPrefix, n, responseMark(key, tenant, n))
}

// responseMark ties an id's random half to the tenant. Replacing the mark gives access to nothing,
// since the engine knows a response only by its whole id.
func responseMark(key chain.Key, tenant string, random uint64) uint64 {
	text := binary.LittleEndian.AppendUint64(make([]byte, 0, 64), random)
	return siphash.Hash(key.K0, key.K1, append(text, tenant...))
}

// Owns reports whether the tenant made a response.
func (p *Locator) Owns(key chain.Key, tenant, id string) bool {
	if p.madeBy(id, tenant) {
		return true
	}
	digits, ok := strings.CutPrefix(id, responseIDPrefix)
	if !ok || len(digits) != 32 {
		return false
	}
	random, err := strconv.ParseUint(digits[:16], 16, 64)
	mark, err2 := strconv.ParseUint(digits[16:], 16, 64)
	return err == nil && err2 == nil && mark == responseMark(key, tenant, random)
}

// NotFound is the error both for an unknown response and for another tenant's.
func NotFound(id, param string) *apierror.Error {
	return &apierror.Error{
		Status: http.StatusNotFound, Code: "response_not_found", Param: param,
		Message: "No backend stores the response " + apierror.Quote(id) + " for this client: it was made elsewhere or with another key, deleted, or forgotten. Send the whole conversation instead. (Gateways with --share-responses let all keys use it.)",
	}
}

// This node does not remember a response that was made through another node, or before it started.
// It then asks the backends, which needs no cluster state.
const (
	searchTime     = 3 * time.Second // in all: a busy engine may take a while
	searchParallel = 16              // backends that are asked at a time
	MaxSearches    = 32              // at a time; further ones wait, within searchTime
	absentTime     = 5 * time.Second // how long a missing id is not searched again
	searchBytes    = 64 << 10        // a response's id must be within these bytes
)

// searchResult is what one backend says about a response, or all of them.
type searchResult uint8

const (
	responseAbsent searchResult = iota
	responseFound
	searchFailed // it did not respond
)

func (v searchResult) String() string { return [...]string{"absent", "found", "unclear"}[v] }

// Query asks where a response is.
type Query struct {
	ID, Tenant string
	Among      []*fleet.Backend
	Header     http.Header // for the backends that are asked
	// BeforeSearch may reject a search, which is work for the backends. It may be nil.
	BeforeSearch func() error
}

// Find returns the backend that stores a response, or nil if none does. It returns an error if a
// backend that may have it does not respond.
func (p *Locator) Find(ctx context.Context, q Query) (*fleet.Backend, error) {
	id, among := q.ID, q.Among
	if b := p.cachedBackend(id, among); b != nil {
		return b, nil
	}
	switch {
	case len(among) == 0:
		return nil, nil
	case len(among) == 1:
		return among[0], nil // its own response shows whether it has it
	case !validResponseID(id), p.isAbsent(id, time.Now()):
		return nil, nil
	}
	if q.BeforeSearch != nil {
		if err := q.BeforeSearch(); err != nil {
			return nil, err
		}
	}
	b, v := p.search(ctx, id, among, q.Header)
	p.results.WithLabelValues(v.String()).Inc()
	switch v {
	case responseFound:
		p.Put(id, b.ID, q.Tenant)
		return b, nil
	case responseAbsent:
		p.absent.Add(id, time.Now())
		return nil, nil
	}
	return nil, Unavailable(id)
}

// search asks the backends, several at a time, until one has the response.
func (p *Locator) search(ctx context.Context, id string, among []*fleet.Backend, header http.Header) (*fleet.Backend, searchResult) {
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	select {
	case p.searches <- struct{}{}:
		defer func() { <-p.searches }()
	case <-ctx.Done():
		return nil, searchFailed
	}
	if b := p.cachedBackend(id, among); b != nil { // found while this search waited
		return b, responseFound
	}
	if p.isAbsent(id, time.Now()) {
		return nil, responseAbsent
	}
	var (
		next      atomic.Int64
		uncertain atomic.Bool
		found     atomic.Pointer[fleet.Backend]
		askers    panics.Group
		ask       = "/v1/responses/" + url.PathEscape(id)
		workers   = min(searchParallel, len(among))
	)
	for range workers {
		askers.Go(func() {
			for i := next.Add(1) - 1; int(i) < len(among) && ctx.Err() == nil; i = next.Add(1) - 1 {
				switch askForResponse(ctx, p.pool.Of(among[i]), ask, id, header) {
				case responseFound:
					found.Store(among[i])
					cancel()
				case searchFailed:
					uncertain.Store(true)
				}
			}
		})
	}
	askers.Wait()
	switch b := found.Load(); {
	case b != nil:
		return b, responseFound
	case uncertain.Load() || ctx.Err() != nil:
		return nil, searchFailed
	}
	return nil, responseAbsent
}

// askForResponse asks one backend, nil for one that has been removed.
func askForResponse(ctx context.Context, b *backend.Backend, path, id string, header http.Header) searchResult {
	if b == nil {
		return responseAbsent
	}
	if s := b.Facts().Standing(); s == fleet.Unhealthy || s == fleet.Starting {
		return searchFailed
	}
	resp, err := b.DoCommand(ctx, http.MethodGet, path, header, nil)
	if err != nil {
		return searchFailed
	}
	defer resp.Body.Close()
	beginning, err := io.ReadAll(io.LimitReader(resp.Body, searchBytes))
	switch {
	case err != nil, resp.StatusCode >= 500 && resp.StatusCode != http.StatusNotImplemented:
		return searchFailed
	case resp.StatusCode == http.StatusOK && bytes.Contains(beginning, []byte(`"`+id+`"`)):
		return responseFound
	}
	return responseAbsent
}

var idPattern = regexp.MustCompile(`^[\w-][\w.-]*$`)

// validResponseID reports whether an id may be one that an engine made. Other ids are not worth
// asking for.
func validResponseID(id string) bool {
	return len(id) <= maxResponseID && idPattern.MatchString(id)
}
