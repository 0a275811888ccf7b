package backend

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
	"kvca/proxy/backend/upstream"
)

// MetricsReader finds where an engine has its metrics, and reads them. That is /metrics for most
// engines, another path for NVIDIA's NIM, one path for each loaded model for llama.cpp in router
// mode, and another port for SGLang with --metrics-server-port. It is safe for concurrent use.
type MetricsReader struct {
	sender        *sender
	engine        *reported.Latest
	dial          upstream.DialFunc
	portFailedAt  atomic.Int64 // when the metrics port last failed, Unix nanoseconds
	isNIM         atomic.Bool  // the metrics are at dialect.NIMMetricsPath
	nimRuledOutAt atomic.Int64 // when NIM's path last failed, in Unix nanoseconds
}

// Reading is what an engine's metrics say at one moment. It is the zero value for an engine without
// metrics.
type Reading struct {
	dialect.Counters
	HasMetrics bool
	// Requests are those that run or wait.
	Requests int
}

// Read asks the engine for its metrics now, independently of the pool's own scrapes. ctx bounds the
// wait.
func (m *MetricsReader) Read(ctx context.Context) (Reading, error) {
	var load dialect.Load
	switch status, err := m.readMetrics(ctx, m.getAsRequest, &load); {
	case err != nil:
		return Reading{}, fmt.Errorf("read metrics: %w", err)
	case noMetrics(status):
		return Reading{}, nil
	case status != http.StatusOK:
		return Reading{}, fmt.Errorf("read metrics: status %d", status)
	}
	return Reading{Counters: load.Counters, HasMetrics: load.Dialect != nil, Requests: int(min(load.Running+load.Waiting, maxSlots))}, nil
}

// pageGetter asks the engine for a path, and hands the body of a 200 to read. With an error the
// status is 0.
type pageGetter func(ctx context.Context, path string, read func(body io.Reader) error) (status int, err error)

// getAsRequest is a pageGetter that leaves the watcher's connection alone.
func (m *MetricsReader) getAsRequest(ctx context.Context, path string, read func(body io.Reader) error) (status int, err error) {
	resp, err := m.sender.Do(ctx, http.MethodGet, path, nil, nil)
	if err != nil {
		return 0, err
	}
	return readPage(resp, read)
}

// readMetrics fills load from wherever the engine has its metrics, and returns their HTTP status.
// An engine that may be NIM and lacks the usual path is asked for NIM's, twice a minute at most.
func (m *MetricsReader) readMetrics(ctx context.Context, get pageGetter, load *dialect.Load) (status int, err error) {
	if paths, perModel := m.engine.Get().ModelMetricsPaths(); perModel {
		return readModelMetrics(ctx, get, paths, load)
	}
	parse := func(body io.Reader) error {
		var parser dialect.MetricsParser
		err := parser.Parse(body)
		if err == nil {
			*load = parser.Load()
		}
		return err
	}
	if m.isNIM.Load() {
		if status, err = get(ctx, dialect.NIMMetricsPath, parse); !isMissingPath(status) {
			return status, err
		}
		m.isNIM.Store(false) // another engine has the address
	}
	status, err = get(ctx, m.engine.Get().Dialect.MetricsPath(), parse)
	if isMissingPath(status) && m.readMetricsPort(ctx, parse) {
		return http.StatusOK, nil
	}
	// The retry has jitter.
	isRuledOut := time.Since(time.Unix(0, m.nimRuledOutAt.Load())) < noMetricsRetry/2
	if status != http.StatusNotFound || isRuledOut || !m.engine.Get().MayBeNIM() {
		return status, err
	}
	if _, err := get(ctx, dialect.NIMMetricsPath, parse); err != nil || load.Dialect == nil {
		m.nimRuledOutAt.Store(time.Now().UnixNano())
		*load = dialect.Load{}
		return status, nil
	}
	m.isNIM.Store(true)
	return http.StatusOK, nil
}

// metricsPortTimeout leaves a scrape the time to read the load elsewhere, if a firewall blocks the
// port.
const metricsPortTimeout = time.Second

// readMetricsPort reads the metrics at the port that the engine reports for them, and reports
// whether that has worked. Behind a proxy or a port mapping, that port might belong to another
// engine. So the URL must have the engine's own API port. The request has no key.
func (m *MetricsReader) readMetricsPort(ctx context.Context, parse func(io.Reader) error) bool {
	host, e := m.sender.Host(), m.engine.Get()
	isDirect := m.sender.HostPort() == net.JoinHostPort(host, strconv.Itoa(e.Properties.APIPort))
	if e.Properties.MetricsPort == 0 || !isDirect || time.Since(time.Unix(0, m.portFailedAt.Load())) < noMetricsRetry {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, metricsPortTimeout)
	defer cancel()
	at := &url.URL{Scheme: "http", Host: net.JoinHostPort(host, strconv.Itoa(e.Properties.MetricsPort)), Path: e.Dialect.MetricsPath()}
	transport := &http.Transport{DialContext: m.dial, DisableKeepAlives: true}
	status := 0
	if resp, err := transport.RoundTrip((&http.Request{URL: at, Header: http.Header{}}).WithContext(ctx)); err == nil {
		status, _ = readPage(resp, parse) // 0 after an error
	}
	if status != http.StatusOK {
		m.portFailedAt.Store(time.Now().UnixNano())
	}
	return status == http.StatusOK
}

// readModelMetrics fills load with the sum of the metrics at these paths. An engine without loaded
// models has an empty load.
func readModelMetrics(ctx context.Context, get pageGetter, paths []string, load *dialect.Load) (status int, err error) {
	var parser dialect.MetricsParser
	result, hasPage := http.StatusOK, false
	for _, path := range paths {
		switch status, err := get(ctx, path, parser.Parse); {
		case err != nil:
			return 0, err
		case status == http.StatusOK:
			hasPage = true
		case status != http.StatusBadRequest: // 400: the model was evicted after it was listed
			result = status
		}
	}
	if hasPage {
		result = http.StatusOK
	}
	*load = parser.Load()
	return result, nil
}
