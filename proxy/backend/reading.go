package backend

import (
	"context"
	"fmt"
	"io"
	"net/http"

	"kvca/proxy/internal/dialect"
)

// Counters are an engine's totals of tokens since its start.
type Counters = dialect.Counters

// Reading is what an engine's metrics say at one moment. It is the zero value for an engine without metrics.
type Reading struct {
	Counters
	HasMetrics bool
	// Requests are those that run or wait.
	Requests int
}

// ReadMetrics asks the engine for its metrics now, apart from the pool's own scrapes. ctx bounds the wait.
func (b *Backend) ReadMetrics(ctx context.Context) (Reading, error) {
	resp, err := b.Do(ctx, http.MethodGet, b.Dialect().MetricsPath(), nil, nil)
	if err != nil {
		return Reading{}, fmt.Errorf("read metrics: %w", err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxProbeBytes))
	switch {
	case err != nil:
		return Reading{}, fmt.Errorf("read metrics: %w", err)
	case noMetrics(resp.StatusCode):
		return Reading{}, nil
	case resp.StatusCode != http.StatusOK:
		return Reading{}, fmt.Errorf("read metrics: status %d", resp.StatusCode)
	}
	load := dialect.ParseMetrics(text)
	return Reading{Counters: load.Counters, HasMetrics: load.Dialect != nil, Requests: int(min(load.Running+load.Waiting, maxSlots))}, nil
}
