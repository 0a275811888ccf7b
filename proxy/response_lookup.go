package proxy

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend"
	"kvca/router"
)

// This node does not remember a response that was made through another node, or before it started.
// It then asks the backends, which needs no cluster state.
const (
	searchTime     = 3 * time.Second // in all: a busy engine may take a while
	searchParallel = 16              // backends that are asked at a time
	maxSearches    = 32              // that go on at a time; more wait, within searchTime
	absentTime     = 5 * time.Second // for which nobody is asked again about an unknown id
	searchBytes    = 64 << 10        // of an answer, in which its id must stand
)

// verdict is what one backend says of a response, or all of them.
type verdict uint8

const (
	absent verdict = iota
	kept
	unclear // it did not answer
)

func (v verdict) String() string { return [...]string{"absent", "found", "unclear"}[v] }

// findBackend returns the backend that stores a response, or nil if none does. It returns an error
// if a backend that may have it does not answer.
func (p *pins) findBackend(c *client, tenant, id string, among []*router.Backend) (*router.Backend, error) {
	if b := p.keeper(id, among); b != nil {
		return b, nil
	}
	switch {
	case len(among) == 0:
		return nil, nil
	case len(among) == 1:
		return among[0], nil // its own answer says best whether it does
	case !fitResponseID(id), p.isAbsent(id, time.Now()):
		return nil, nil
	}
	b, v := p.search(c, id, among)
	p.results.WithLabelValues(v.String()).Inc()
	switch v {
	case kept:
		p.put(id, pin{b.ID, tenant})
		return b, nil
	case absent:
		p.absent.Add(id, time.Now())
		return nil, nil
	}
	return nil, keeperAway(id)
}

// search asks the backends, several at a time, until one has the response.
func (p *pins) search(c *client, id string, among []*router.Backend) (*router.Backend, verdict) {
	ctx, cancel := context.WithTimeout(c.r.Context(), searchTime)
	defer cancel()
	select {
	case p.searches <- struct{}{}:
		defer func() { <-p.searches }()
	case <-ctx.Done():
		return nil, unclear
	}
	if b := p.keeper(id, among); b != nil { // found while this one waited
		return b, kept
	}
	if p.isAbsent(id, time.Now()) {
		return nil, absent
	}
	var (
		next    atomic.Int64
		doubt   atomic.Bool
		found   atomic.Pointer[router.Backend]
		askers  sync.WaitGroup
		header  = c.searchHeader()
		ask     = "/v1/responses/" + url.PathEscape(id)
		workers = min(searchParallel, len(among))
	)
	for range workers {
		askers.Go(func() {
			for i := next.Add(1) - 1; int(i) < len(among) && ctx.Err() == nil; i = next.Add(1) - 1 {
				switch keeps(ctx, p.pool.Of(among[i]), ask, id, header) {
				case kept:
					found.Store(among[i])
					cancel()
				case unclear:
					doubt.Store(true)
				}
			}
		})
	}
	askers.Wait()
	switch b := found.Load(); {
	case b != nil:
		return b, kept
	case doubt.Load() || ctx.Err() != nil:
		return nil, unclear
	}
	return nil, absent
}

// searchHeader is what backends are asked with: engines may want the client's key.
func (c *client) searchHeader() http.Header {
	h := http.Header{"User-Agent": {"kvca"}, "X-Request-Id": {c.id}}
	for _, name := range keyHeaders {
		if values := c.r.Header[name]; values != nil {
			h[name] = values
		}
	}
	return h
}

// keeps asks one backend, nil for one that has been removed.
func keeps(ctx context.Context, b *backend.Backend, path, id string, header http.Header) verdict {
	if b == nil {
		return absent
	}
	if s := b.Facts().Standing(); s == router.Unhealthy || s == router.Starting {
		return unclear
	}
	resp, err := b.Do(ctx, http.MethodGet, path, header, nil)
	if err != nil {
		return unclear
	}
	defer resp.Body.Close()
	beginning, err := io.ReadAll(io.LimitReader(resp.Body, searchBytes))
	switch {
	case err != nil, resp.StatusCode >= 500 && resp.StatusCode != http.StatusNotImplemented:
		return unclear
	case resp.StatusCode == http.StatusOK && bytes.Contains(beginning, []byte(`"`+id+`"`)):
		return kept
	}
	return absent
}

// fitResponseID is whether an id may be one that an engine made: others are not worth
// asking for.
func fitResponseID(id string) bool {
	if id == "" || len(id) > maxResponseID || id[0] == '.' {
		return false
	}
	for i := range len(id) {
		c := id[i]
		if c-'0' > 9 && (c|0x20)-'a' > 25 && c != '_' && c != '-' && c != '.' {
			return false
		}
	}
	return true
}
