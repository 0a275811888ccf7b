package backend

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/router/fleet"
)

const (
	// bootstrapTTL is how long a response or a failure is kept. No engine restarts that fast. The
	// server runs in the process that drives the first GPU, so it is not asked for each request.
	bootstrapTTL = 5 * time.Second
	// bootstrapTimeout bounds one query.
	bootstrapTimeout = 3 * time.Second
)

// MooncakeBootstrap is a prefill engine's bootstrap server, and its response.
//
// The server reports the ids of the engine's data-parallel ranks. A decode request specifies the
// rank that holds its prompt by that id. With a wrong id the decode engine waits eight minutes, and
// each start of an engine makes new ones.
type MooncakeBootstrap struct {
	URL string
	// EngineIDs has at least one id, in the order of the ranks. It must not be changed.
	EngineIDs []string
}

// bootstrapCache has the result of the last query to a backend's bootstrap server.
type bootstrapCache struct {
	turn     chan struct{} // of capacity 1; its holder may use the fields below
	answer   MooncakeBootstrap
	err      error
	restarts uint64 // the engine's restarts before the query
	expires  time.Time
}

// MooncakeBootstrap returns what the engine's bootstrap server reports, or has reported in the last
// seconds. It fails if ctx ends, if the server gives no id for each rank, or if it may be another
// engine's.
func (b *Backend) MooncakeBootstrap(ctx context.Context) (MooncakeBootstrap, error) {
	c := &b.bootstrap
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return MooncakeBootstrap{}, ctx.Err()
	}
	url := b.bootstrapURL()
	restarts := b.Reported().Restarts
	if url == c.answer.URL && restarts == c.restarts && time.Now().Before(c.expires) {
		return c.answer, c.err
	}
	ids, err := b.pool.queryEngineIDs(ctx, b, url)
	if ctx.Err() != nil { // the next caller may have more time
		return MooncakeBootstrap{}, ctx.Err()
	}
	if err != nil {
		err = fmt.Errorf("ask Mooncake's bootstrap server %s: %w; check the backend's bootstrap_port", url, err)
	}
	c.answer, c.err = MooncakeBootstrap{URL: url, EngineIDs: ids}, err
	c.restarts = restarts
	c.expires = time.Now().Add(bootstrapTTL)
	return c.answer, c.err
}

// bootstrapURL is plain HTTP, also for an engine with TLS.
func (b *Backend) bootstrapURL() string {
	return "http://" + net.JoinHostPort(b.Host(), strconv.Itoa(b.BootstrapPort()))
}

func (p *Pool) queryEngineIDs(ctx context.Context, b *Backend, url string) (ids []string, err error) {
	for _, other := range p.Backends() {
		if other.ID() != b.ID() && other.prefillsByMooncake() && other.bootstrapURL() == url {
			return nil, fmt.Errorf("the backend %s uses the same bootstrap server", other.ID())
		}
	}
	var ranks map[int]struct {
		EngineID string `json:"engine_id"`
	}
	if err := p.getFromBootstrap(ctx, url+"/query", &ranks); err != nil {
		return nil, err
	}
	for _, rank := range slices.Sorted(maps.Keys(ranks)) {
		ids = append(ids, ranks[rank].EngineID)
	}
	if len(ids) < max(b.facts.Ranks(), 1) || slices.Contains(ids, "") {
		return nil, errors.New("it lacks the engine_id of a data-parallel rank")
	}
	return ids, nil
}

// prefillsByMooncake also holds while the backend's transfers are paused.
func (b *Backend) prefillsByMooncake() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	role, protocol := resolveRole(&b.config, b.Reported().Role)
	return role == fleet.RolePrefill && protocol == dialect.TransferMooncake
}

// getFromBootstrap reads JSON on a connection of its own. It sends no key, and follows no redirect.
func (p *Pool) getFromBootstrap(ctx context.Context, url string, into any) error {
	ctx, cancel := context.WithTimeout(ctx, bootstrapTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	transport := http.Transport{DialContext: p.dialer(), DisableKeepAlives: true}
	resp, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("status %d, want 200", resp.StatusCode)
	}
	return json.NewDecoder(io.LimitReader(resp.Body, maxProbeBytes)).Decode(into)
}
