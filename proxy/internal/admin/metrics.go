package admin

import (
	"compress/gzip"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// MetricsHandler serves the metrics. Exemplars are only in the OpenMetrics format,
// which a scraper has to ask for, as Prometheus does.
//
// It compresses at gzip's fastest level. promhttp has only the default one, which takes 40 % of a large scrape's time.
func MetricsHandler(g prometheus.Gatherer) http.Handler {
	plain := promhttp.HandlerFor(g, promhttp.HandlerOpts{Timeout: 10 * time.Second, EnableOpenMetrics: true, DisableCompression: true})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !acceptsGzip(r) {
			plain.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Content-Encoding", "gzip")
		body, _ := gzip.NewWriterLevel(w, gzip.BestSpeed) // it fails only for a wrong level
		defer body.Close()
		plain.ServeHTTP(gzipResponse{w, body}, r)
	})
}

// acceptsGzip takes only gzip without a weight. Any client can read an answer that is not compressed.
func acceptsGzip(r *http.Request) bool {
	for coding := range strings.SplitSeq(r.Header.Get("Accept-Encoding"), ",") {
		if strings.TrimSpace(coding) == "gzip" {
			return true
		}
	}
	return false
}

// gzipResponse is a response whose body goes through a compressor.
type gzipResponse struct {
	http.ResponseWriter
	body *gzip.Writer
}

func (g gzipResponse) Write(b []byte) (int, error) { return g.body.Write(b) }
