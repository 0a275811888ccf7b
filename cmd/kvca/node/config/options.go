package config

import (
	"cmp"
	"fmt"
	"io"
	"log/slog"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/bench/sim/engine"
	"kvca/internal/printable"
	"kvca/proxy/request/setup"
	"kvca/proxy/status/observe/accesslog"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/policy"
	"kvca/router/queue"
	"kvca/router/reserve"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// Group is one section of options in help and the manual.
type Group struct {
	Title   string
	Options []*Option
}

// Groups returns the table of all options, for help and the manual.
func Groups() []Group { return newSettings().groups() }

// day is the upper bound of most durations.
const day = 24 * time.Hour

// groups returns the table with options that write to s. Each entry names a flag, says how its
// value is parsed, and points to the field of Settings that gets it.
func (s *Settings) groups() []Group {
	return []Group{
		{"Addresses and names", s.addressOptions()},
		{"Backends", append(s.backendOptions(), s.discoveryOptions()...)},
		{"Cluster", s.clusterOptions()},
		{"API keys and tenants", s.tenantOptions()},
		{"Overload and queue", s.queueOptions()},
		{"Routing", s.routingOptions()},
		{"Matching prompts", s.promptOptions()},
		{"Requests", s.requestOptions()},
		{"Load balancers and client connections", s.connectionOptions()},
		{"TLS", s.listenerTLSOptions()},
		{"Admin API", s.adminOptions()},
		{"KV index", s.indexOptions()},
		{"Disaggregated prefill", s.splitOptions()},
		{"Endpoint picker", s.pickerOptions()},
		{"Shutdown and log", s.shutdownOptions()},
		{"Access log and traces", s.telemetryOptions()},
		{"Simulated backends", s.simulateOptions()},
	}
}

// Options returns the options of all groups.
func Options() []*Option { return newSettings().options() }

func (s *Settings) options() (list []*Option) {
	for _, group := range s.groups() {
		list = append(list, group.Options...)
	}
	return list
}

func (s *Settings) addressOptions() []*Option {
	return []*Option{
		newOption("listen", "address of the client API").
			text("HOST:PORT", &s.Listen, checkAddress).withDefault("127.0.0.1:8080"),
		newOption("admin", "address of the admin API, metrics and dashboard; keep clients away from it").
			value("HOST:PORT", s.setAdmin).withDefault("127.0.0.1:8081"),
		newOption("node-name", "this node's name in the cluster").
			text("NAME", &s.Proxy.Node, checkName).defaultNote("the host's name"),
		newOption("cluster-name", "the cluster's name").
			text("NAME", &s.Proxy.Cluster, checkName).withDefault(chain.DefaultClusterName),
		newOption("hash-key-file", "file with the secret key of the block hashes: 32 hex digits or 16 bytes").
			value("FILE", s.setHashKey).defaultNote("derived from the cluster's name"),
	}
}

func (s *Settings) routingOptions() []*Option {
	return []*Option{
		newOption("policy", "routing policy: "+strings.Join(policy.PolicyNames(), ", ")).
			anyCase().value("POLICY", store(&s.Router.Policy, readPolicy)).withDefault("cost").reloadable(),
		newOption("model-policy", "routing policy for one model").
			pairs("MODEL", "POLICY", true, func(model, policy string) (bool, error) {
				_, again := s.Router.Policies[model]
				policy, err := readPolicy(policy)
				s.Router.Policies[model] = policy
				return again, err
			}).reloadable().anyCaseIn(lowerAfterModel),
		newOption("weights", "weights for the weighted policy").
			value("NAME=X,...", func(v string) error {
				w := &s.Router.Weights
				return readWeights(v, map[string]*float64{"cache": &w.Cache, "tier": &w.Tier, "load": &w.Load})
			}).withDefault("cache=0.5,tier=0.3,load=0.2").anyCase(),
		newOption("min-blocks", "minimum number of cached blocks that the weighted policy counts").
			count(&s.Router.Weights.MinBlocks, 0, 1<<20).withDefault("1"),
		newOption("guard", "in the weighted and two-phase policies, route by load if the backends with the prompt exceed the least loaded one by both margins").
			value("REQUESTS,FACTOR", s.setGuard).defaultNote("off"),
		newOption("ttl", "how long an unused entry stays in the block map").
			duration(&s.BlockMap.TTL, blockmap.MinTTL, blockmap.MaxTTL).withDefault("24h"),
		newOption("max-index-bytes", "memory limit of the block map, which records what each backend has cached; for the KV index see --max-kv-index-bytes").
			size(&s.BlockMap.MaxBytes, blockmap.MinBytes, blockmap.MaxBytes).withDefault("96MiB"),
	}
}

func (s *Settings) promptOptions() []*Option {
	return []*Option{
		newOption("drop-system-line", "remove lines that start with this text, such as a timestamp, from system prompts before they reach an engine").
			list("TEXT", func(v string) error {
				if v = strings.TrimLeft(v, " \t"); v == "" || strings.Contains(v, "\n") {
					return fmt.Errorf("%q is not the start of a line: want a text such as \"Current time:\"", v)
				}
				s.Proxy.DropSystemLines = append(s.Proxy.DropSystemLines, v)
				return nil
			}).reloadable(),
		newOption("cbr-out", "extra top-level field to leave out of the CBR, the canonical byte representation by which prompts are matched; a trailing * matches any suffix").
			list("[MODEL=]FIELD", s.addField(fieldOut)).reloadable(),
		newOption("cbr-in", "field to hash before the messages, because the engine renders it into the prompt").
			list("[MODEL=]FIELD", s.addField(fieldIn)).reloadable(),
		newOption("cbr-behind", "field to hash after the last message, like unknown fields, so that a change costs one block").
			list("[MODEL=]FIELD", s.addField(fieldBehind)).reloadable(),
		newOption("cbr-order", "what the model's chat template prints first, if the default for its name is wrong; use the same value on all nodes: "+strings.Join(cbr.OrderNames, " or ")).
			anyCaseIn(lowerAfterModel).list("[MODEL=]ORDER", s.setOrder).reloadable(),
		newOption("block-size", "size of the blocks that prompts are divided into for prefix matching; a multiple of 8, the same on all nodes").
			value("BYTES", store(&s.Router.BlockSize, func(v string) (int, error) {
				n, err := readCount(v)
				return n, cmp.Or(err, chain.CheckBlockSize(n))
			})).withDefault("512"),
	}
}

func (s *Settings) requestOptions() []*Option {
	return []*Option{
		newOption("alias", "another name for a model; backends get the real name").
			pairs("NAME", "MODEL", false, func(name, model string) (bool, error) {
				_, again := s.Proxy.Aliases[name]
				s.Proxy.Aliases[name] = model
				return again, nil
			}).reloadable(),
		newOption("fallback", "model that serves the requests for MODEL when none of its backends can; several are tried in order").
			pairs("MODEL", "OTHER", true, func(model, other string) (bool, error) {
				again := slices.Contains(s.Proxy.Fallbacks[model], other)
				s.Proxy.Fallbacks[model] = append(s.Proxy.Fallbacks[model], other)
				return again, nil
			}).reloadable(),
		newOption("overflow", "model whose --fallback also serves the requests that the queue would reject").
			list("MODEL", func(model string) error {
				s.Proxy.Overflows = append(s.Proxy.Overflows, model)
				return nil
			}).reloadable(),
		newOption("same-vocabulary", "declare that both models have the same vocabulary, so that requests with token IDs may use --fallback").
			pairs("MODEL", "OTHER", true, func(model, other string) (bool, error) {
				again := slices.Contains(s.Proxy.SameVocabulary[model], other)
				s.Proxy.SameVocabulary[model] = append(s.Proxy.SameVocabulary[model], other)
				return again, nil
			}).reloadable(),
		newOption("allow-origin", "origin of web pages that may call the client API (CORS), such as https://chat.example.com; * for any").
			list("ORIGIN", func(v string) error {
				s.Proxy.AllowedOrigins = append(s.Proxy.AllowedOrigins, v)
				return nil
			}).reloadable(),
		newOption("path", "extra engine path to open to clients, without patterns; a control path such as /flush_cache goes to all engines").
			list("/PATH", func(v string) error {
				if err := setup.CheckPath(v); err != nil {
					return err
				}
				s.Proxy.Paths = append(s.Proxy.Paths, v)
				return nil
			}).reloadable(),
		newOption("path-prefix", "prefix that clients may put before any path, such as /llm; a last segment * stands for any name").
			list("/PREFIX", func(v string) error {
				if err := setup.CheckPathPrefix(v); err != nil {
					return err // not stored, or the proxy's validation would repeat the error
				}
				s.Proxy.PathPrefixes = append(s.Proxy.PathPrefixes, v)
				return nil
			}).reloadable(),
		newOption("max-body-bytes", "size limit of a request body").
			size(&s.Proxy.MaxBodyBytes, 1<<10, 256<<30).withDefault("32MiB").reloadable(),
		newOption("body-budget", "memory limit for all request bodies in flight and their copies").
			size(&s.Proxy.BodyBudget, 1<<10, 1<<50).withDefault("1GiB"),
		newOption("upload-idle", "timeout for a pause while a client uploads a request body").
			duration(&s.Proxy.UploadIdle, time.Millisecond, time.Hour).withDefault("10s").reloadable(),
		newOption("write-idle", "timeout for a client that stops reading its response").
			duration(&s.Proxy.WriteIdle, time.Millisecond, day).withDefault("1m").reloadable(),
		newOption("stream-keepalive", "interval of the empty lines that keep a silent stream alive; auto: 15s, but not while the queue may soon reject the request; 0 for none").
			streamKeepalive(&s.Proxy).withDefault("auto").reloadable(),
		newOption("stream-idle", "timeout for a pause in a backend's response after its first output; 0 for no limit").
			duration(&s.Proxy.StreamIdle, 0, day).withDefault("10m").reloadable(),
		newOption("first-output-timeout", "timeout from a stream's headers to its first output, after which the request is retried elsewhere; 0 for none").
			duration(&s.Proxy.FirstOutputTimeout, 0, day).withDefault("0s").reloadable(),
		newOption("max-websockets", "limit on this node's WebSockets, including those being opened").
			count(&s.Proxy.MaxSockets, 1, 1<<20).withDefault("1024").reloadable(),
		newOption("websocket-idle", "how long a WebSocket may be silent in both directions").
			duration(&s.Proxy.SocketIdle, time.Second, day).withDefault("10m").reloadable(),
		newOption("debug-headers", "add X-KVCA-* headers with the routing decision to responses").
			toggle(&s.Proxy.DebugHeaders).reloadable(),
		newOption("cut-prompts", "let a server such as Ollama truncate a prompt that exceeds every backend's context length, instead of returning 400; for chat UIs that never shorten their history").
			toggle(&s.Proxy.CutPrompts).reloadable(),
		newOption("keep-stream-options", "don't add stream_options.include_usage to streamed requests; their tokens are then estimated").
			toggle(&s.Proxy.KeepStreamOptions).reloadable(),
	}
}

func (s *Settings) shutdownOptions() []*Option {
	return []*Option{
		newOption("drain-delay", "how long a stopping node keeps accepting connections, so that load balancers see /readyz fail first").
			duration(&s.DrainDelay, 0, day).withDefault("0s").reloadable(),
		newOption("drain-timeout", "how long requests in flight may take to finish at shutdown").
			duration(&s.DrainTimeout, 0, day).withDefault("60s").reloadable(),
		newOption("log-level", "lowest level to log: debug, info, warn or error").
			value("LEVEL", func(v string) error {
				v = cmp.Or(routerLogLevels[v], v)
				known := oneOf("debug", "info", "warn", "error")
				return cmp.Or(known(v), s.LogLevel.UnmarshalText([]byte(v)))
			}).withDefault("info").reloadable().anyCase(),
		newOption("log-format", "text or json").
			anyCase().text("FORMAT", &s.LogFormat, oneOf("text", "json")).withDefault("text"),
	}
}

func (s *Settings) simulateOptions() []*Option {
	return []*Option{
		newOption("simulate", "simulated backends to run inside this process").
			count(&s.Simulate, 0, 1024).withDefault("0"),
		newOption("simulate-profile", "model of the simulated backends: "+engine.ProfileNames).
			anyCase().value("PROFILE", store(&s.SimulateProfile, engine.ProfileNamed)).withDefault("8b"),
		newOption("simulate-speed", "speed of the simulated backends relative to real ones").
			value("X", store(&s.SimulateSpeed, between(readFloat, math.SmallestNonzeroFloat32, 1e6))).withDefault("1"),
		newOption("simulate-events", "let the simulated backends publish KV cache events, which the node reads").
			toggle(&s.SimulateEvents),
		newOption("simulate-prefill", "how many of the simulated backends are prefill engines; the others decode").
			count(&s.SimulatePrefill, 0, 1023).withDefault("0"),
	}
}

// SimulatedID returns the ID of a node's i-th simulated backend.
func SimulatedID(i int) string { return fmt.Sprintf("sim-%d", i) }

// fieldList selects one of the CBR's field lists.
type fieldList func(*cbr.Options) *[]string

func fieldOut(o *cbr.Options) *[]string    { return &o.Out }
func fieldIn(o *cbr.Options) *[]string     { return &o.In }
func fieldBehind(o *cbr.Options) *[]string { return &o.Behind }

// addField returns a setter for [MODEL=]FIELD. Only the model may contain =.
func (s *Settings) addField(position fieldList) setter {
	return func(v string) error {
		model, field := "", v
		if i := strings.LastIndex(v, "="); i >= 0 {
			model, field = v[:i], v[i+1:]
		}
		if field == "" || strings.HasPrefix(v, "=") {
			return fmt.Errorf("%q: want FIELD or MODEL=FIELD", v)
		}
		var alone cbr.Options
		*position(&alone) = []string{field}
		if _, err := cbr.Compile(alone); err != nil {
			return err
		}
		list := position(s.fieldsOf(model))
		*list = append(*list, field)
		return nil
	}
}

// setOrder sets in which order a model's template prints tools and system text.
func (s *Settings) setOrder(v string) error {
	model, name := "", v
	if i := strings.LastIndex(v, "="); i >= 0 {
		model, name = v[:i], v[i+1:]
	}
	order, ok := cbr.ParseOrder(name)
	if !ok || strings.HasPrefix(v, "=") {
		return fmt.Errorf("%q: want ORDER or MODEL=ORDER, the order one of %s", v, strings.Join(cbr.OrderNames, ", "))
	}
	s.fieldsOf(model).Order = order
	return nil
}

// compileRules compiles each model's CBR rules, which include those given for all models.
func (s *Settings) compileRules() (faults []error) {
	s.Proxy.Rules = make(map[string]*cbr.Rules, len(s.fields))
	all := s.fields[""]
	for model, own := range s.fields {
		options := *own
		if model != "" && all != nil {
			options.Out = slices.Concat(all.Out, own.Out)
			options.In = slices.Concat(all.In, own.In)
			options.Behind = slices.Concat(all.Behind, own.Behind)
			options.Order = cmp.Or(own.Order, all.Order)
		}
		rules, err := cbr.Compile(options)
		if err != nil { // each field is valid alone
			faults = append(faults, fmt.Errorf("cbr_in: model %q: %w", model, err))
		}
		s.Proxy.Rules[model] = rules
	}
	return faults
}

// fieldsOf returns a model's CBR options, creating them if needed.
func (s *Settings) fieldsOf(model string) *cbr.Options {
	if s.fields[model] == nil {
		s.fields[model] = new(cbr.Options)
	}
	return s.fields[model]
}

// fieldsText returns all CBR options in a canonical form, for comparison between nodes.
func (s *Settings) fieldsText() string {
	var lines []string
	for model, options := range s.fields {
		for position, fields := range map[string][]string{"out": options.Out, "in": options.In, "behind": options.Behind} {
			for _, field := range fields {
				lines = append(lines, fmt.Sprintf("%s %q %q", position, model, field))
			}
		}
		if options.Order != cbr.DefaultOrder {
			lines = append(lines, fmt.Sprintf("order %q %d", model, options.Order))
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func (s *Settings) splitOptions() []*Option {
	return []*Option{
		newOption("split", "when to disaggregate a request to vLLM, so that a backend with the role prefill computes its prompt: cost, always, never").
			anyCase().text("WHEN", (*string)(&s.Router.Split.Mode), oneOf(string(reserve.SplitByCost), string(reserve.SplitAlways), string(reserve.SplitNever))).withDefault("cost"),
		newOption("transfer-rate", "KV cache transfer rate between two engines, in GB/s").
			value("GB", store(&s.Router.Split.TransferRate, func(v string) (float64, error) {
				gigabytes, err := between(readFloat, 0.001, 100_000)(v)
				return gigabytes * 1e9, err
			})).withDefault("10"),
		newOption("transfer-token-bytes", "size of one token's KV cache").
			value("SIZE", store(&s.Router.Split.TokenBytes, func(v string) (float64, error) {
				size, err := sizeBetween(1, 1<<30)(v)
				return float64(size), err
			})).withDefault("320KiB"),
		newOption("transfer-overhead", "fixed latency that disaggregation adds to a request").
			duration(&s.Router.Split.Overhead, 0, time.Hour).withDefault("40ms"),
		newOption("kv-lease", "kv_lease_duration of vLLM's prefill engines; a higher value than theirs can cause incorrect responses").
			duration(&s.Proxy.KVLease, 100*time.Millisecond, time.Hour).withDefault("30s").reloadable(),
	}
}

// Telemetry holds the settings of the access log and of traces.
type Telemetry struct {
	AccessLog                                     accesslog.Config
	TraceEndpoint, TraceService, TraceHeadersFile string
	TraceRatio                                    float64
}

func (s *Settings) telemetryOptions() []*Option {
	return []*Option{
		newOption("access-log", "file that gets one line per request; - is standard output").
			text("FILE", &s.Telemetry.AccessLog.Path, notEmpty).defaultNote("none").reloadable(),
		newOption("access-log-format", "json or text").
			anyCase().text("FORMAT", &s.Telemetry.AccessLog.Format, oneOf(accesslog.JSON, accesslog.Text)).withDefault(accesslog.JSON).reloadable(),
		newOption("access-log-ratio", "share of successful requests to log; errors are always logged").
			value("X", store(&s.Telemetry.AccessLog.Ratio, between(readFloat, 0, 1))).withDefault("1").reloadable(),
		newOption("access-log-slow", "always log requests that take longer than this; 0 for off").
			duration(&s.Telemetry.AccessLog.Slow, 0, day).withDefault("0s").reloadable(),
		newOption("access-log-client", "how to log the client's address: full, network (its /24 or /48), hash or none").
			anyCase().text("HOW", &s.Telemetry.AccessLog.Client, oneOf(accesslog.ClientFull, accesslog.ClientNetwork, accesslog.ClientHash, accesslog.ClientNone)).withDefault(accesslog.ClientNetwork).reloadable(),
		newOption("access-log-user", "show each request's end user in the access log and in kvca requests; the name may be personal data").
			toggle(&s.Telemetry.AccessLog.User).reloadable(),
		newOption("trace-endpoint", "URL of an OpenTelemetry collector (OTLP over HTTP), such as http://otel:4318").
			text("URL", &s.Telemetry.TraceEndpoint, notEmpty).defaultNote("OTEL_EXPORTER_OTLP_ENDPOINT, else none"),
		newOption("trace-ratio", "share of requests to trace; a client's traceparent overrides it").
			value("X", s.setTraceRatio).withDefault("-1").defaultNote("OTEL_TRACES_SAMPLER, else 1"),
		newOption("trace-headers-file", "file with headers for the collector, one NAME: VALUE per line").
			text("FILE", &s.Telemetry.TraceHeadersFile, CheckSecretFile).defaultNote("none"),
		newOption("trace-service", "the service's name in traces").
			text("NAME", &s.Telemetry.TraceService, notEmpty).defaultNote("OTEL_SERVICE_NAME, else kvca"),
	}
}

// setTraceRatio reads 0 to 1. -1 stands for the default. The numbers in between mean the same, and
// get a warning.
func (s *Settings) setTraceRatio(text string) error {
	ratio, err := readFloat(text)
	if err != nil || ratio < -1 || ratio > 1 {
		_, err = between(readFloat, 0, 1)(text)
		return err
	}
	if ratio < 0 && ratio != -1 {
		s.warn("trace_ratio is %s, which has no effect: want 0 to 1", text)
	}
	s.Telemetry.TraceRatio = ratio
	return nil
}

// NewLogger returns a logger in the format "text" or "json".
func NewLogger(w io.Writer, format string, level slog.Leveler) *slog.Logger {
	options := &slog.HandlerOptions{Level: level}
	if format == "json" {
		return slog.New(slog.NewJSONHandler(printable.Writer{Out: w}, options))
	}
	return slog.New(slog.NewTextHandler(w, options))
}

const mostMaxActive = 1 << 20

// ParseMaxActive reads a value of --max-active: a number, or "auto" for fleet.AutoMaxActive.
func ParseMaxActive(text string) (int, error) {
	if strings.EqualFold(text, "auto") {
		return fleet.AutoMaxActive, nil
	}
	n, err := between(readCount, 0, mostMaxActive)(text)
	if err != nil {
		return 0, fmt.Errorf("%w, or auto", err)
	}
	return n, nil
}

// FormatMaxActive is the reverse of ParseMaxActive.
func FormatMaxActive(n int) string {
	if n == fleet.AutoMaxActive {
		return "auto"
	}
	return strconv.Itoa(n)
}

// maxActive has no default value, because nodes send their values to each other. Release 0.14.0
// accepts only a number or "auto", and neither describes the default.
func (o *Option) maxActive(to *setup.Config) *Option {
	return o.value("N|auto", func(text string) (err error) {
		to.MaxActive, err = ParseMaxActive(text)
		to.IsFair = to.MaxActive != 0
		return err
	})
}

// ParseSessionWait reads a value of --session-wait: a duration up to setup.MaxSessionWait, or auto
// for router.AutoSessionWait.
func ParseSessionWait(text string) (time.Duration, error) {
	if strings.EqualFold(text, "auto") {
		return router.AutoSessionWait, nil
	}
	d, err := durationBetween(0, setup.MaxSessionWait)(text)
	if err != nil {
		return 0, fmt.Errorf("%w, or auto", err)
	}
	return d, nil
}

func (o *Option) sessionWait(to *time.Duration) *Option {
	o.current = func() string {
		if *to == router.AutoSessionWait {
			return "auto"
		}
		return to.String()
	}
	return o.value("DURATION|auto", store(to, ParseSessionWait))
}

const (
	// autoQueueWait is short enough for a person to get a rejection before a load balancer closes
	// the connection.
	autoQueueWait = 30 * time.Second
	// autoLowPriorityWait leaves half of the SDKs' default timeout for the response.
	autoLowPriorityWait = 5 * time.Minute
)

// queueWait reads one wait for all requests, or "auto" for waits that depend on a request's
// priority and kind.
func (o *Option) queueWait(to *queue.Config) *Option {
	setWait := store(&to.MaxWait, durationBetween(time.Millisecond, tenant.MaxQueueWait))
	return formatted(o, &to.MaxWait).value("DURATION", func(text string) error {
		if strings.EqualFold(text, "auto") {
			to.MaxWait = autoQueueWait
			to.MaxLowPriorityWait = autoLowPriorityWait
			return nil
		}
		if err := setWait(text); err != nil {
			return fmt.Errorf("%w, or auto", err)
		}
		to.MaxLowPriorityWait = to.MaxWait
		return nil
	})
}

// streamKeepalive reads a fixed interval, or "auto" for the default interval that waits for the
// queue.
func (o *Option) streamKeepalive(to *setup.Config) *Option {
	o.current = func() string {
		if to.KeepaliveWaitsForQueue {
			return "auto"
		}
		return to.StreamKeepalive.String()
	}
	setInterval := store(&to.StreamKeepalive, durationBetween(0, day))
	return o.value("DURATION", func(text string) error {
		to.KeepaliveWaitsForQueue = strings.EqualFold(text, "auto")
		if to.KeepaliveWaitsForQueue {
			to.StreamKeepalive = setup.DefaultConfig().StreamKeepalive
		} else if err := setInterval(text); err != nil {
			return fmt.Errorf("%w, or auto", err)
		}
		return nil
	})
}

// warnUnpairedOptions warns of options that lack the one they depend on. That is not an error,
// since the node may yet learn the other.
func (s *Settings) warnUnpairedOptions() {
	for _, model := range s.Proxy.Overflows {
		if len(s.Proxy.Fallbacks[model]) == 0 {
			s.warn("overflow: %q has no fallback to overflow to: want --fallback %s=OTHER too", model, model)
		}
	}
	if len(s.Proxy.Overflows) > 0 && s.Proxy.MaxActive == 0 {
		s.warn("overflow applies to the requests that the queue would reject, and there is no queue without --max-active: want --max-active auto too")
	}
	if s.Proxy.TenantHeader != "" && len(s.Proxy.TrustedProxies) == 0 {
		s.warn("tenant_header is accepted only from a trusted proxy: want --trusted-proxy with that proxy's address")
	}
	if s.Proxy.UserHeader != "" && len(s.Proxy.TrustedProxies) == 0 {
		s.warn("user_header is accepted only from a trusted proxy: want --trusted-proxy with that proxy's address")
	}
}
