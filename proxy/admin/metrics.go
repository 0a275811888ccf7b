package admin

import (
	"compress/gzip"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// MetricsHandler serves the metrics. Exemplars are only in the OpenMetrics format, which a scraper
// has to ask for, as Prometheus does.
//
// It compresses at gzip's fastest level. promhttp has only the default one, which takes 40 % of a
// large scrape's time.
func MetricsHandler(g prometheus.Gatherer) http.Handler {
	plain := promhttp.HandlerFor(g, promhttp.HandlerOpts{Timeout: 10 * time.Second, EnableOpenMetrics: true, DisableCompression: true})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !acceptsGzip(r) {
			plain.ServeHTTP(w, r)
			return
		}
		packed := &gzipResponse{ResponseWriter: w}
		defer packed.close()
		plain.ServeHTTP(packed, r)
	})
}

// acceptsGzip accepts only gzip without a weight. Any client can read a response that is not
// compressed.
func acceptsGzip(r *http.Request) bool {
	for coding := range strings.SplitSeq(r.Header.Get("Accept-Encoding"), ",") {
		if strings.TrimSpace(coding) == "gzip" {
			return true
		}
	}
	return false
}

// gzipResponse compresses the body of a 200. An error stays plain, since http.Error removes
// Content-Encoding.
type gzipResponse struct {
	http.ResponseWriter
	hasStatus bool
	body      *gzip.Writer // nil for an error
}

func (g *gzipResponse) WriteHeader(status int) {
	if !g.hasStatus && status == http.StatusOK {
		g.Header().Set("Content-Encoding", "gzip")
		// This fails only for an invalid level.
		g.body, _ = gzip.NewWriterLevel(g.ResponseWriter, gzip.BestSpeed)
	}
	g.hasStatus = true
	g.ResponseWriter.WriteHeader(status)
}

func (g *gzipResponse) Write(b []byte) (int, error) {
	if !g.hasStatus {
		g.WriteHeader(http.StatusOK)
	}
	if g.body == nil {
		return g.ResponseWriter.Write(b)
	}
	return g.body.Write(b)
}

func (g *gzipResponse) close() {
	if g.body != nil {
		_ = g.body.Close() // a failed write means that the client is gone
	}
}
