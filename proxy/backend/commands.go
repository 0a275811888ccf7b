package backend

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"kvca/router"
)

// flushRecorder is implemented by Slots that tell a flush from a restart. Several nodes may notice one
// restart, but each flush is a new one.
type flushRecorder interface {
	Flushed(b *router.Backend)
}

// ReportFlush voids what is known of the engine's cache, on all nodes.
func (b *Backend) ReportFlush() {
	if b.pool.Of(b.facts) != b {
		return // removed, and its slot may be another backend's
	}
	b.mu.Lock()
	b.engine.generation++
	b.mu.Unlock()
	if recorder, ok := b.pool.slots.(flushRecorder); ok {
		recorder.Flushed(b.facts)
		return
	}
	b.pool.slots.Void(b.facts)
}

// Offloads reports whether the engine's metrics show a KV connector that keeps prompts outside its own cache.
func (b *Backend) Offloads() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.engine.cache.offloads
}

// AwaitFirstCheck waits until the backend has been checked once, which PoolConfig.DiscoveryTimeout
// bounds, or until it is removed or ctx ends.
func (b *Backend) AwaitFirstCheck(ctx context.Context) {
	select {
	case <-b.checked:
	case <-b.done:
	case <-ctx.Done():
	}
}

// GetJSON decodes the engine's answer to a GET, of 4 MiB at most. It fails unless the status is 200.
// status is 0 if none came.
func (b *Backend) GetJSON(ctx context.Context, path string, into any) (status int, err error) {
	resp, err := b.DoCommand(ctx, http.MethodGet, path, b.probeHeader, nil)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return resp.StatusCode, fmt.Errorf("read %s of %s: status %d", path, b.ID(), resp.StatusCode)
	}
	decoder := json.NewDecoder(io.LimitReader(resp.Body, maxProbeBytes))
	decoder.UseNumber()
	if err := decoder.Decode(into); err != nil {
		return resp.StatusCode, fmt.Errorf("read %s of %s: %w", path, b.ID(), err)
	}
	return resp.StatusCode, nil
}
