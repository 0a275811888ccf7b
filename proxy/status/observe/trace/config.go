package trace

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"golang.org/x/net/http/httpguts"

	"kvca/internal/document"
)

// Config says where spans go.
type Config struct {
	// Endpoint is the collector's URL, such as http://otel:4318; /v1/traces is added
	// where it has no path. Empty: as OTEL_EXPORTER_OTLP_TRACES_ENDPOINT or
	// OTEL_EXPORTER_OTLP_ENDPOINT says, and without them there are no traces.
	Endpoint string
	// HeadersFile has headers for the collector, a line NAME: VALUE each, such as a key. They are
	// secrets, so they take precedence over OTEL_EXPORTER_OTLP_HEADERS, which shows in the
	// process's environment. Empty lines and those that begin with # are skipped. See
	// Tracer.FollowFiles.
	HeadersFile string
	// Ratio is the share of requests that begin a trace of their own, from 0 to 1. If a client sent
	// a traceparent, that decides. Below zero: as OTEL_TRACES_SAMPLER says, else all. A traced
	// request costs some tens of microseconds and two kilobytes to the collector.
	Ratio float64
	// Service is the service's name; empty: OTEL_SERVICE_NAME, else "kvca".
	Service string
	// Node and Version are this node's name and the program's version.
	Node, Version string
	// Address, if not nil, returns a backend's HOST:PORT.
	Address func(backend string) string
	// Logger reports failed exports.
	Logger *slog.Logger
	// Registerer takes the metrics; nil for none.
	Registerer prometheus.Registerer
}

// The only supported protocol, and its path for traces.
const (
	overHTTP   = "http/protobuf"
	tracesPath = "v1/traces"
)

// maxHeaders bounds the headers file.
const maxHeaders = 64 << 10

func parseHeaders(text []byte) (map[string]string, error) {
	headers := make(map[string]string)
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, value, ok := strings.Cut(line, ":")
		name, value = strings.TrimSpace(name), strings.TrimSpace(value)
		if !ok || !validHeader(name, value) {
			return nil, fmt.Errorf("headers file, line %d: expected NAME: VALUE", i+1)
		}
		if err := document.CheckSecret(value); err != nil {
			return nil, fmt.Errorf("headers file, line %d %w", i+1, err)
		}
		headers[name] = value
	}
	return headers, nil
}

func validHeader(name, value string) bool {
	return httpguts.ValidHeaderFieldName(name) && httpguts.ValidHeaderFieldValue(value)
}

// defaultTimeout is OpenTelemetry's.
const defaultTimeout = 10 * time.Second

// environment holds the exporter's settings from OpenTelemetry's variables. Platforms often set
// those for all programs, so unusable values cause warnings and never stop the node.
type environment struct {
	endpoint    *url.URL          // nil for none
	headers     map[string]string // by their canonical names
	compression otlptracehttp.Compression
	timeout     time.Duration
	faults      []error // without values that may be secret
}

// variable returns an exporter variable, preferring the one for traces, and its name.
func variable(name string) (value, from string) {
	for _, from = range []string{"OTEL_EXPORTER_OTLP_TRACES_" + name, "OTEL_EXPORTER_OTLP_" + name} {
		if value = os.Getenv(from); value != "" {
			break
		}
	}
	return value, from
}

// switchedOff reports whether the variables disable tracing.
func switchedOff() bool {
	return strings.EqualFold(os.Getenv("OTEL_SDK_DISABLED"), "true") || strings.EqualFold(os.Getenv("OTEL_TRACES_EXPORTER"), "none")
}

// readEnvironment reads the variables, except the endpoint if ownEndpoint is set.
func readEnvironment(ownEndpoint bool) *environment {
	e := &environment{headers: make(map[string]string), timeout: defaultTimeout}
	if !ownEndpoint {
		e.readEndpoint()
		if e.endpoint == nil {
			return e
		}
	} else if protocol, from := variable("PROTOCOL"); protocol != "" && protocol != overHTTP {
		e.fault("%s: %q is not supported: want %s", from, protocol, overHTTP)
	}
	if exporter := os.Getenv("OTEL_TRACES_EXPORTER"); exporter != "" && !strings.EqualFold(exporter, "otlp") {
		e.fault("OTEL_TRACES_EXPORTER: %q is not supported: want otlp or none", exporter)
	}
	e.readHeaders()
	switch compression, from := variable("COMPRESSION"); compression {
	case "gzip":
		e.compression = otlptracehttp.GzipCompression
	case "", "none":
	default:
		e.fault("%s: %q is not gzip or none", from, compression)
	}
	if text, from := variable("TIMEOUT"); text != "" {
		if n, err := strconv.Atoi(text); err == nil && n > 0 {
			e.timeout = time.Duration(n) * time.Millisecond
		} else {
			e.fault("%s: %q is not a number of milliseconds above zero", from, text)
		}
	}
	return e
}

func (e *environment) fault(format string, args ...any) {
	e.faults = append(e.faults, fmt.Errorf(format, args...))
}

// readEndpoint reads the endpoint, unless it is one for another protocol.
func (e *environment) readEndpoint() {
	text, from := variable("ENDPOINT")
	if text == "" {
		return
	}
	u, err := parseEndpoint(text)
	if err != nil {
		e.fault("%s: %w", from, err)
		return
	}
	if protocol, of := variable("PROTOCOL"); protocol != "" && protocol != overHTTP {
		e.fault("%s: %q is not %s, so there are no traces; --trace-endpoint http://HOST:4318 sends them to the port for that", of, protocol, overHTTP)
		return
	}
	if from == "OTEL_EXPORTER_OTLP_ENDPOINT" { // the root of all kinds of telemetry
		u = u.JoinPath(tracesPath)
	}
	e.endpoint = u
}

// parseEndpoint reads a collector's URL. Errors don't repeat it, since it may have a password in
// it.
func parseEndpoint(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, errors.New("the collector's endpoint is not a URL such as http://HOST:4318")
	}
	if u.User != nil {
		return nil, errors.New("the collector's endpoint has a user in it: put the Authorization header into the headers file")
	}
	return u, nil
}

// readHeaders reads all headers or none.
func (e *environment) readHeaders() {
	text, from := variable("HEADERS")
	headers := make(map[string]string)
	for pair := range strings.SplitSeq(text, ",") {
		if strings.TrimSpace(pair) == "" {
			continue
		}
		name, value, ok := strings.Cut(pair, "=")
		value, err := url.PathUnescape(strings.TrimSpace(value))
		if name = strings.TrimSpace(name); !ok || err != nil || !validHeader(name, value) {
			e.fault("%s: expected NAME=VALUE pairs separated by commas", from)
			return
		}
		if err := document.CheckSecret(value); err != nil {
			e.fault("%s: %s %v", from, name, err)
			return
		}
		headers[http.CanonicalHeaderKey(name)] = value
	}
	e.headers = headers
}

// newClient returns the collector's client, or nil if there is none. Settings override variables.
func newClient(cfg *Config) (*client, error) {
	target, err := parseEndpoint(cfg.Endpoint)
	if cfg.Endpoint != "" && err != nil {
		return nil, err
	}
	if switchedOff() {
		return nil, nil
	}
	e := readEnvironment(cfg.Endpoint != "")
	for _, fault := range e.faults {
		cfg.Logger.Warn("traces: a variable is ignored", "error", fault)
	}
	if target != nil && (target.Path == "" || target.Path == "/") {
		target = target.JoinPath(tracesPath)
	}
	if target = cmp.Or(target, e.endpoint); target == nil {
		return nil, nil
	}
	files, err := openFiles(cfg)
	if err != nil {
		return nil, err
	}
	e.headers["User-Agent"] = cmp.Or(e.headers["User-Agent"], "kvca/"+cfg.Version)
	c := &client{url: target, timeout: e.timeout, files: files}
	return c, c.start(e)
}
