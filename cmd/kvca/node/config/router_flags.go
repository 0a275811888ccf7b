package config

import (
	"cmp"
	"fmt"
	"net"
	"path"
	"slices"
	"strings"

	"kvca/internal/document"
	"kvca/proxy/backend/dialect"
	"kvca/router/policy"
)

// routerFlag is a flag of sglang-router or vllm-router that stands for one of the options.
type routerFlag struct {
	name        string
	placeholder string // one that ends in ... or ] takes several words
	option      string
	// convert returns the option's values for the words of one use of the flag. It is nil for the
	// flags of routerAddresses, and for connectorFlag.
	convert func(words []string) []document.Value
}

// routerFlags is the table of aliases.
var routerFlags = []routerFlag{
	{"host", "HOST", "listen", nil},
	{"port", "PORT", "listen", nil},
	{"prometheus-host", "HOST", "admin", nil},
	{"prometheus-port", "PORT", "admin", nil},
	{"worker-urls", "URL...", "backend", scalars},
	{"prefill", "URL [BOOTSTRAP_PORT]", "backend", backendsWithRole("prefill")},
	{"decode", "URL", "backend", backendsWithRole("decode")},
	{connectorFlag, "NAME", "backend", nil},
	{"max-payload-size", "BYTES", "max-body-bytes", scalars},
	{"cors-allowed-origins", "ORIGIN...", "allow-origin", scalars},
	{"health-check-interval-secs", "SECONDS", "health-interval", seconds},
	{"request-timeout-secs", "SECONDS", "header-timeout", seconds},
	{"queue-timeout-secs", "SECONDS", "queue-wait", seconds},
	{"sse-forward-stall-timeout-secs", "SECONDS", "write-idle", seconds},
	{"shutdown-grace-period-secs", "SECONDS", "drain-timeout", seconds},
	{"tls-cert-path", "FILE", "tls-cert", scalars},
	{"tls-key-path", "FILE", "tls-key", scalars},
}

// connectorFlag names the KV connector of the backends of --prefill and --decode. Only mooncake
// comes here: nixl is one of redundantValues.
const connectorFlag = "kv-connector"

// routerAddresses has, by option, the prefix of the routers' flags for host and port, and their
// port.
var routerAddresses = map[string]struct{ prefix, port string }{
	"listen": {"", "30000"},
	"admin":  {"prometheus-", "29000"},
}

// routerPolicies has the policy that comes closest to each of the routers' own.
var routerPolicies = map[string]string{
	"cache_aware": "cost", "kv_aware": "cost", "round_robin": "round-robin", "power_of_two": "p2c", "least_load": "least-request",
	// These keep a session on its engine, as cost does.
	"consistent_hash": "cost", "manual": "cost", "sticky_least_loaded": "cost",
}

// routerLogLevels has vllm-router's names of log levels.
var routerLogLevels = map[string]string{"warning": "warn", "critical": "error"}

// foreignFlags are the routers' flags without a counterpart, as patterns of path.Match. One that
// only tunes a router is ignored with a warning. The others are rejected, since the gateway would
// not do what the command line asks for.
var foreignFlags = []struct {
	patterns string
	ignored  bool
	advice   string
}{
	{"pd-disaggregation vllm-pd-disaggregation mini-lb", true, "with --prefill and --decode, requests use disaggregated prefill where that saves time; --split always uses it for all"},
	{"enable-igw", true, "several models are always served"},
	{"dp-aware intra-node-data-parallel-size", true, "each engine's data-parallel ranks are found and used without a flag"},
	{"prefill-policy decode-policy", true, "one decision chooses both engines; see --policy and --split"},
	{
		"cache-threshold balance-*-threshold bucket-adjust-* assignment-mode max-idle-secs router-temperature kv-aware-* kv-penalty-*",
		true, "the policy cost weighs cache against load without thresholds; see docs/how-it-works.md#routing",
	},
	{"pd-bypass-*", true, "a request uses disaggregated prefill only if that is expected to be faster; see --split and --transfer-rate"},
	{"*session-affinity*", true, "the policy cost keeps a session on its engine unless another responds sooner; see docs/how-it-works.md#sessions"},
	{"prefix-preparation-timeout-ms", true, "routing asks no engine for tokens, unless the KV index is on; see docs/kv-events.md"},
	{"kv-hybrid-layout", true, "each engine's cache layout is read from its metrics; see docs/engines.md#caches"},
	{"mooncake-store-events", true, "routing uses each engine's own cache, and not a shared store; see docs/benchmark.md"},
	{"worker-canary-interval-secs", true, "an engine that seems stuck gets a test request without a flag; see docs/failures.md"},
	{"worker-metric-label", true, "metrics identify each backend by its id; see docs/metrics.md"},
	{"listen-backlog", true, "the backlog is the kernel's net.core.somaxconn"},
	{"eviction-interval* max-tree-size", true, "bound the block map with --ttl and --max-index-bytes"},
	{"worker-startup-*", true, "a backend is used whenever it is healthy; wait for GET /readiness"},
	{
		"retry-* cb-* health-*-threshold health-check-timeout-secs health-check-endpoint disable-retries disable-circuit-breaker disable-health-check",
		true, "retries, breakers and health checks are always on; see docs/failures.md",
	},
	{"log-dir", true, "the log goes to standard error; see also --access-log"},
	{"request-id-headers", true, "the request's id is in X-Request-Id; X-Session-Id and each --session-header identify its session"},
	{"prometheus-duration-buckets", true, "the buckets are fixed; see docs/metrics.md"},
	{"model-path tokenizer-path tokenizer-cache-* chat-template", true, "routing needs no tokenizer; the KV index can use --tokenizer"},

	{"api-key api-key-validation-urls", false, "list clients' keys in --keys-file, and give each backend its own with api_key_file in --config"},
	{"control-plane-* jwt-*", false, "protect the admin API with --admin-token-file or --admin-tls-client-ca"},
	{"ca-cert-paths client-cert-path client-key-path", false, "give backends ca_file, client_cert_file and client_key_file in --config"},
	{"service-discovery* *selector vllm-discovery-address", false, "give the pods a Service with that selector, and use --discover k8s://NAMESPACE/SERVICE; see docs/replace-a-router.md"},
	{"max-concurrent-requests", false, "set --max-active, which counts for each backend"},
	{"rate-limit-tokens-per-second", false, "set limits in --keys-file"},
	{"kv-event-* pd-kv-events", false, "use --events ID=ENDPOINT"},
	{"pd-pair", false, "leave it out if every prefill engine of a model can reach every decode engine; otherwise run a gateway for each set of engines"},
	{"epd-config", false, "leave it out, and let prefill or decode engines encode media themselves"},
	{"allow-plaintext-grpc-worker-auth", false, "leave it out, and list the engines' HTTP ports: gRPC workers are not supported"},
	{"enable-trace otlp-traces-endpoint", false, "use --trace-endpoint with the collector's OTLP/HTTP URL"},
	{"reasoning-parser tool-call-parser mcp-config-path", false, "set it at the engines: responses are forwarded unchanged"},
	{"history-backend oracle-* postgres-* redis-*", false, "leave it out, and let the engines store responses"},
	{"static-* routing-logic", false, "these are flags of production-stack's router: list each engine with --backend URL, and its models are found; see docs/replace-a-router.md"},
	{"wasm-middleware* *program-scheduling*", false, "leave it out, or keep that router; see docs/replace-a-router.md"},
}

// redundantValues has, by flag, the values that ask for what the gateway does anyway. Such a use of
// the flag is dropped. The routers' --backend is a kind of engine.
var redundantValues = map[string][]string{
	"backend":                 {"sglang", "vllm", "trtllm"},
	"kv-connector":            {"nixl"},
	"history-backend":         {"none"},
	"max-concurrent-requests": {"-1"},
}

func seconds(words []string) []document.Value {
	return scalars([]string{strings.Join(words, " ") + "s"})
}

func scalarField(key, text string) document.Field {
	return document.Field{Key: key, Value: document.Value{Kind: document.Scalar, Text: text}}
}

// backendsWithRole converts a URL, and the bootstrap port or "none" after it.
func backendsWithRole(role string) func([]string) []document.Value {
	return func(words []string) []document.Value {
		url, port, _ := strings.Cut(strings.Join(words, " "), " ")
		fields := []document.Field{scalarField("url", url), scalarField("role", role)}
		if port != "" && !strings.EqualFold(port, "none") {
			fields = append(fields, scalarField("bootstrap_port", port))
		}
		return []document.Value{{Kind: document.Mapping, Fields: fields}}
	}
}

// readPolicy reads a policy by its own name, or by a router's.
func readPolicy(name string) (string, error) {
	name = cmp.Or(routerPolicies[name], name)
	return name, policy.CheckPolicy(name)
}

// foreignFlag is the hidden flag by which JoinRouterArguments passes on the names of foreignFlags.
const foreignFlag = "foreign-flag"

// RouterFlagsTitle heads the aliases in help and the manual.
const RouterFlagsTitle = "Flags of sglang-router and vllm-router"

// RouterOptions describes the aliases. They are flags only: no variables, and no keys of a file.
func RouterOptions() (list []*Option) {
	for _, f := range routerFlags {
		list = append(list, &Option{Name: f.name, Placeholder: f.placeholder, Usage: f.usage(), Repeats: f.repeats()})
	}
	return list
}

func (f routerFlag) usage() string {
	if f.name == connectorFlag {
		return "nixl or mooncake; mooncake sets kv_transfer for --prefill and --decode"
	}
	return "sets --" + f.option
}

func (f routerFlag) takesWords() bool { return strings.ContainsAny(f.placeholder, ".]") }
func (f routerFlag) repeats() bool {
	return f.takesWords() || f.option == "backend" && f.convert != nil
}

// JoinRouterArguments rewrites the arguments of a command that takes Flags, so that each of the
// routers' flags is one argument. Theirs may be followed by any number of words, which package flag
// can't parse.
func JoinRouterArguments(args []string) (joined []string) {
	options := Options()
	// Each round consumes args[0], and the words after it that the case leaves in words.
	for len(args) > 0 && args[0] != "--" {
		name, value, hasValue := strings.Cut(strings.TrimLeft(args[0], "-"), "=")
		words := args[1:]
		if end := slices.IndexFunc(words, func(word string) bool { return strings.HasPrefix(word, "--") }); end >= 0 {
			words = words[:end]
		}
		own := optionOf(options, strings.ReplaceAll(name, "-", "_"))
		advice, _ := adviceFor(name)
		switch {
		case !strings.HasPrefix(args[0], "-"):
			joined, words = append(joined, args[0]), nil
		case hasValue && slices.Contains(redundantValues[name], value):
			words = nil
		case !hasValue && len(words) == 1 && slices.Contains(redundantValues[name], words[0]):
		// Its value may look like a flag.
		case own != nil && !own.isSwitch() && !hasValue && len(args) > 1:
			joined, words = append(joined, args[:2]...), args[1:2]
		case own == nil && advice != "": // the value is dropped: it may be a secret
			joined = append(joined, "--"+foreignFlag+"="+name)
		case !hasValue && slices.ContainsFunc(routerFlags, func(f routerFlag) bool { return f.name == name && f.takesWords() }):
			joined = append(joined, args[0]+"="+strings.Join(words, " "))
		default:
			joined, words = append(joined, args[0]), nil
		}
		args = args[1+len(words):]
	}
	return append(joined, args...)
}

// adviceFor returns what to do about one of foreignFlags, and "" for any other name.
func adviceFor(name string) (advice string, ignored bool) {
	for _, f := range foreignFlags {
		for pattern := range strings.FieldsSeq(f.patterns) {
			if matches, _ := path.Match(pattern, name); matches {
				return f.advice, f.ignored
			}
		}
	}
	return "", false
}

// reportForeignFlags adds a warning or an error for each flag without a counterpart.
func (r *resolver) reportForeignFlags(src *Sources) {
	for _, name := range src.Flags[foreignFlag] {
		advice, ignored := adviceFor(name)
		if ignored {
			r.settings.warn("--%s is ignored: %s", name, advice)
			continue
		}
		r.faults = append(r.faults, fault{origin{position: "--" + name}, "", "has no counterpart here: " + advice})
	}
}

// checkConnector rejects a KV connector that no request can be disaggregated over, and warns where
// the flag misses backends.
func (r *resolver) checkConnector(src *Sources) {
	for _, name := range src.Flags[connectorFlag] {
		switch {
		case name != dialect.TransferMooncake:
			text := fmt.Sprintf("%.40q is not supported: want nixl or mooncake, and engines with vLLM's connector of that name", name)
			r.faults = append(r.faults, fault{origin{position: "--" + connectorFlag}, "", text})
		case src.Flags["prefill"] == nil || src.Flags["decode"] == nil || src.Flags["discover"] != nil:
			r.settings.warn("--%s applies only to --prefill and --decode: give other backends kv_transfer: %s", connectorFlag, name)
		}
	}
}

// withConnector adds kv_transfer to the backends that have a role, if the command line asks for
// Mooncake.
func (src *Sources) withConnector(backends []document.Value) []document.Value {
	if !slices.Contains(src.Flags[connectorFlag], dialect.TransferMooncake) {
		return backends
	}
	for i := range backends {
		if b := &backends[i]; b.Kind == document.Mapping { // only backendsWithRole makes those
			b.Fields = append(b.Fields, scalarField("kv_transfer", dialect.TransferMooncake))
		}
	}
	return backends
}

// flagValues returns what an option's own flag and its aliases give it. The position is "" if none
// is given.
func (src *Sources) flagValues(o *Option) (given sourceValues) {
	var positions []string
	if values, ok := src.Flags[o.Name]; ok {
		positions, given.items = []string{"--" + o.Name}, scalars(values)
	}
	var address []document.Value
	for _, f := range routerFlags {
		if f.option != o.Name || src.Flags[f.name] == nil || f.name == connectorFlag {
			continue
		}
		positions = append(positions, "--"+f.name)
		for _, text := range src.Flags[f.name] {
			switch {
			case f.convert == nil:
				address = src.routerAddress(o)
			case f.takesWords():
				given.items = append(given.items, f.convert(strings.Fields(strings.ReplaceAll(text, ",", " ")))...)
			default:
				given.items = append(given.items, f.convert([]string{text})...)
			}
		}
	}
	given.position, given.items = strings.Join(positions, ", "), append(src.withConnector(given.items), address...)
	return given
}

// routerAddress joins the routers' flags for host and port. The default host is loopback.
func (src *Sources) routerAddress(o *Option) []document.Value {
	a := routerAddresses[o.Name]
	host := strings.Trim(strings.Join(src.Flags[a.prefix+"host"], ""), "[]")
	port := strings.Join(src.Flags[a.prefix+"port"], "")
	return scalars([]string{net.JoinHostPort(cmp.Or(host, "127.0.0.1"), cmp.Or(port, a.port))})
}

// defaultOf returns an option's default. A router's command line listens on that router's port.
func (src *Sources) defaultOf(o *Option) []document.Value {
	if o.Name == "listen" && (src.Flags["worker-urls"] != nil || src.Flags["prefill"] != nil) {
		return src.routerAddress(o)
	}
	return scalars([]string{o.def})
}
