package stored

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"sync/atomic"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/panics"
	"kvca/router"
)

// This node does not remember a response that was made through another node, or before it started.
// It then asks the backends, which needs no cluster state.
const (
	searchTime     = 3 * time.Second // in all: a busy engine may take a while
	searchParallel = 16              // backends that are asked at a time
	MaxSearches    = 32              // that go on at a time; more wait, within searchTime
	absentTime     = 5 * time.Second // an id that was not found is not searched again for so long
	searchBytes    = 64 << 10        // of an answer, in which its id must stand
)

// searchResult is what one backend says of a response, or all of them.
type searchResult uint8

const (
	responseAbsent searchResult = iota
	responseFound
	searchFailed // it did not answer
)

func (v searchResult) String() string { return [...]string{"absent", "found", "unclear"}[v] }

// Query asks where a response is.
type Query struct {
	ID, Tenant string
	Among      []*router.Backend
	Header     http.Header // for the backends that are asked
}

// Find returns the backend that stores a response, or nil if none does. It returns an error
// if a backend that may have it does not answer.
func (p *Locator) Find(ctx context.Context, q Query) (*router.Backend, error) {
	id, among := q.ID, q.Among
	if b := p.cachedBackend(id, among); b != nil {
		return b, nil
	}
	switch {
	case len(among) == 0:
		return nil, nil
	case len(among) == 1:
		return among[0], nil // its own answer says best whether it does
	case !validResponseID(id), p.isAbsent(id, time.Now()):
		return nil, nil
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
func (p *Locator) search(ctx context.Context, id string, among []*router.Backend, header http.Header) (*router.Backend, searchResult) {
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	select {
	case p.searches <- struct{}{}:
		defer func() { <-p.searches }()
	case <-ctx.Done():
		return nil, searchFailed
	}
	if b := p.cachedBackend(id, among); b != nil { // found while this one waited
		return b, responseFound
	}
	if p.isAbsent(id, time.Now()) {
		return nil, responseAbsent
	}
	var (
		next    atomic.Int64
		doubt   atomic.Bool
		found   atomic.Pointer[router.Backend]
		askers  panics.Group
		ask     = "/v1/responses/" + url.PathEscape(id)
		workers = min(searchParallel, len(among))
	)
	for range workers {
		askers.Go(func() {
			for i := next.Add(1) - 1; int(i) < len(among) && ctx.Err() == nil; i = next.Add(1) - 1 {
				switch askForResponse(ctx, p.pool.Of(among[i]), ask, id, header) {
				case responseFound:
					found.Store(among[i])
					cancel()
				case searchFailed:
					doubt.Store(true)
				}
			}
		})
	}
	askers.Wait()
	switch b := found.Load(); {
	case b != nil:
		return b, responseFound
	case doubt.Load() || ctx.Err() != nil:
		return nil, searchFailed
	}
	return nil, responseAbsent
}

// askForResponse asks one backend, nil for one that has been removed.
func askForResponse(ctx context.Context, b *backend.Backend, path, id string, header http.Header) searchResult {
	if b == nil {
		return responseAbsent
	}
	if s := b.Facts().Standing(); s == router.Unhealthy || s == router.Starting {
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

// validResponseID reports whether an id may be one that an engine made: others are not worth
// asking for.
func validResponseID(id string) bool {
	return len(id) <= maxResponseID && idPattern.MatchString(id)
}
