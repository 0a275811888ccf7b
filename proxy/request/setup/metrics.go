package setup

import (
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/proxy/request/attempt"
	"kvca/proxy/status/observe"
)

// Metrics are what the proxy counts about requests. Labels come from closed
// sets: endpoints of the table, models that a backend serves, codes of HTTP.
type Metrics struct {
	requests       *prometheus.CounterVec
	firstByte      *prometheus.HistogramVec
	duration       *prometheus.HistogramVec
	gatewayTime    prometheus.Histogram
	prompt         *prometheus.CounterVec
	cached         *prometheus.CounterVec
	completion     *prometheus.CounterVec
	NoUsage        *prometheus.CounterVec
	Attempts       [attempt.Ends]prometheus.Counter // by end; none for Open
	Retries        prometheus.Counter
	RetriesDenied  prometheus.Counter
	BrokenStreams  prometheus.Counter
	EngineErrors   prometheus.Counter
	Panics         prometheus.Counter
	searches       *prometheus.CounterVec
	ModelFallbacks *prometheus.CounterVec
	Sockets        prometheus.Gauge

	requestSeries seriesCache[requestLabels, requestSeries]
	usageSeries   seriesCache[usageLabels, usageSeries]
}

func newMetrics(reg prometheus.Registerer) *Metrics {
	f := collect.With(reg)
	m := &Metrics{
		requests: f.CounterVec("kvca_requests_total",
			"Requests of clients by endpoint, model and status code; 499 means that the client left first.", "endpoint", "model", "code"),
		firstByte: f.HistogramVec("kvca_time_to_first_byte_seconds", "Time from a request's headers to the first byte of the backend's response.", observe.SecondsBuckets(), "endpoint"),
		duration:  f.HistogramVec("kvca_request_duration_seconds", "Time from a request's headers to the end of its response.", observe.SecondsBuckets(), "endpoint"),
		gatewayTime: f.Histogram("kvca_gateway_seconds", "Time that a request spends in the gateway itself, from hashing its body to having a backend connection.",
			prometheus.ExponentialBuckets(5e-6, 2, 18)),
		prompt:        f.CounterVec("kvca_usage_prompt_tokens_total", "Prompt tokens, as engines reported them.", "model"),
		cached:        f.CounterVec("kvca_usage_cached_tokens_total", "Prompt tokens served from the cache, as engines reported them.", "model"),
		completion:    f.CounterVec("kvca_usage_completion_tokens_total", "Generated tokens, as engines reported them.", "model"),
		NoUsage:       f.CounterVec("kvca_usage_missing_total", "Generated responses that reported no tokens, such as streams of an unknown engine without include_usage.", "model"),
		Retries:       f.Counter("kvca_retries_total", "Requests retried at another backend."),
		RetriesDenied: f.Counter("kvca_retries_denied_total", "Retries at another backend that were skipped because the retry budget was spent."),
		BrokenStreams: f.Counter("kvca_broken_responses_total", "Responses that broke off, failed or were aborted unexpectedly after they had begun."),
		EngineErrors:  f.Counter("kvca_engine_error_events_total", "Streams in which the engine itself reported an error."),
		Panics:        f.Counter("kvca_panics_total", "Panics recovered while serving a request."),
		searches: f.CounterVec("kvca_response_searches_total",
			"Times that backends were asked which of them stores a response, by result: found, absent, unclear.", "result"),
		ModelFallbacks: f.CounterVec("kvca_fallback_models_total", "Requests that a fallback model served, by the requested model.", "model"),
		Sockets:        f.Gauge("kvca_websockets", "WebSockets that are open."),
	}
	attempts := f.CounterVec("kvca_attempts_total", "Attempts at a backend, by how they ended: whole (a complete response), refused (rejected before any output), aborted (on request), or broken.", "end")
	for end := attempt.Whole; end < attempt.Ends; end++ {
		m.Attempts[end] = attempts.WithLabelValues(end.String())
	}
	return m
}

// CountRequest counts a finished request, and its times.
func (m *Metrics) CountRequest(r *observe.Record) {
	s := m.requestSeries.get(requestLabels{r.Endpoint, r.Model, r.Status, r.FirstByte > 0}, m.findRequestSeries)
	s.requests.Inc()
	observeWithExemplar(s.duration, r.Duration.Seconds(), r.Trace)
	if s.firstByte != nil {
		observeWithExemplar(s.firstByte, r.FirstByte.Seconds(), r.Trace)
	}
}

// ObserveGatewayTime records the time that a request has spent in the gateway itself.
func (m *Metrics) ObserveGatewayTime(d time.Duration) { m.gatewayTime.Observe(d.Seconds()) }

// CountUsage counts the tokens that an engine has reported for a finished request.
func (m *Metrics) CountUsage(r *observe.Record) {
	prompt, output := r.ReportedTokens()
	if prompt < 0 && output < 0 {
		return
	}
	s := m.usageSeries.get(usageLabels{r.Model, r.CachedTokens > 0}, m.findUsageSeries)
	s.prompt.Add(float64(max(prompt, 0)))
	s.completion.Add(float64(max(output, 0)))
	if s.cached != nil {
		s.cached.Add(float64(r.CachedTokens))
	}
}

// CountFallback counts a response that another model gave for this one; "" counts nothing.
func (m *Metrics) CountFallback(model string) {
	if model != "" {
		m.ModelFallbacks.WithLabelValues(model).Inc()
	}
}

// observeWithExemplar adds an observation and, where its request is traced, the trace as the
// exemplar of its bucket. That leads an operator from a slow bucket to one slow request.
func observeWithExemplar(h prometheus.Observer, v float64, trace string) {
	if trace != "" {
		if e, ok := h.(prometheus.ExemplarObserver); ok {
			e.ObserveWithExemplar(v, prometheus.Labels{"trace_id": trace})
			return
		}
	}
	h.Observe(v)
}

// seriesCache keeps the series that a request updates, by their labels. A metric vector checks and
// hashes each label at each call. The cache has as many entries as the vectors have series, or
// twice that. The zero value is empty.
type seriesCache[K comparable, V any] struct {
	mu    sync.Mutex
	known map[K]V
}

// get calls find only for new labels.
func (c *seriesCache[K, V]) get(labels K, find func(K) V) V {
	c.mu.Lock()
	defer c.mu.Unlock()
	series, ok := c.known[labels]
	if !ok {
		if c.known == nil {
			c.known = make(map[K]V)
		}
		series = find(labels)
		c.known[labels] = series
	}
	return series
}

type requestLabels struct {
	endpoint, model string
	status          int
	hasFirstByte    bool
}

type requestSeries struct {
	requests            prometheus.Counter
	duration, firstByte prometheus.Observer // the latter is nil without a first byte
}

// These are the codes that a gateway may begin to return at any time: for a model, and before it
// knows the model.
var (
	modelErrors = [...]string{"400", "429", "499", "500", "502", "503", "504"}
	earlyErrors = [...]string{"400", "401", "404", "413", "503"}
)

// addErrorSeries creates the usual errors of an endpoint and a model at 0. Prometheus's rate()
// can't see what a series had counted before its first scrape, which would hide a short burst of
// errors.
func (m *Metrics) addErrorSeries(endpoint, model string) {
	for _, code := range earlyErrors {
		m.requests.WithLabelValues(endpoint, "", code)
	}
	if model == "" {
		return
	}
	for _, code := range modelErrors {
		m.requests.WithLabelValues(endpoint, model, code)
	}
}

func (m *Metrics) findRequestSeries(l requestLabels) requestSeries {
	m.addErrorSeries(l.endpoint, l.model)
	s := requestSeries{requests: m.requests.WithLabelValues(l.endpoint, l.model, strconv.Itoa(l.status)), duration: m.duration.WithLabelValues(l.endpoint)}
	if l.hasFirstByte {
		s.firstByte = m.firstByte.WithLabelValues(l.endpoint)
	}
	return s
}

type usageLabels struct {
	model     string
	hasCached bool
}

type usageSeries struct {
	prompt, completion, cached prometheus.Counter // the last is nil without cached tokens
}

func (m *Metrics) findUsageSeries(l usageLabels) usageSeries {
	s := usageSeries{prompt: m.prompt.WithLabelValues(l.model), completion: m.completion.WithLabelValues(l.model)}
	if l.hasCached {
		s.cached = m.cached.WithLabelValues(l.model)
	}
	return s
}
