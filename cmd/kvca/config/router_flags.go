package config

import (
	"cmp"
	"strings"

	"kvca/proxy/document"
	"kvca/router"
)

// routerFlag is a flag of sglang-router or vllm-router that stands for one of the options.
type routerFlag struct {
	name        string
	placeholder string // one that ends in ... or ] takes several words
	option      string
	// convert returns the option's values for the words of one use of the flag. It is nil for the flags
	// of routerAddresses.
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
	{"max-payload-size", "BYTES", "max-body-bytes", scalars},
	{"cors-allowed-origins", "ORIGIN...", "allow-origin", scalars},
	{"health-check-interval-secs", "SECONDS", "health-interval", seconds},
	{"request-timeout-secs", "SECONDS", "header-timeout", seconds},
	{"queue-timeout-secs", "SECONDS", "queue-wait", seconds},
	{"shutdown-grace-period-secs", "SECONDS", "drain-timeout", seconds},
	{"tls-cert-path", "FILE", "tls-cert", scalars},
	{"tls-key-path", "FILE", "tls-key", scalars},
}

// routerAddresses has, by option, the prefix of the routers' flags for host and port, and their port.
var routerAddresses = map[string]struct{ prefix, port string }{
	"listen": {"", "30000"},
	"admin":  {"prometheus-", "29000"},
}

// routerPolicies has the policy that comes closest to each of the routers' own.
var routerPolicies = map[string]string{
	"cache_aware": "cost", "kv_aware": "cost", "round_robin": "round-robin", "power_of_two": "p2c",
	// These keep a session on its engine, as cost does.
	"consistent_hash": "cost", "manual": "cost", "sticky_least_loaded": "cost",
}

// routerLogLevels has vllm-router's names of log levels.
var routerLogLevels = map[string]string{"warning": "warn", "critical": "error"}

// foreignFlags are the routers' flags without a counterpart, as patterns of path.Match. One that only
// tunes a router is ignored with a warning. The others are refused, since the gateway would not do
// what the start line asks for.
var foreignFlags = []struct {
	patterns string
	ignored  bool
	advice   string
}{
	{"pd-disaggregation vllm-pd-disaggregation mini-lb", true, "requests are split once backends have roles, as by --prefill and --decode"},
	{"enable-igw", true, "several models are always served"},
	{"dp-aware intra-node-data-parallel-size", true, "each engine's data-parallel ranks are found and used without a flag"},
	{"prefill-policy decode-policy", true, "one decision chooses both engines; see --policy and --split"},
	{
		"cache-threshold balance-*-threshold bucket-adjust-* assignment-mode max-idle-secs router-temperature kv-aware-* kv-penalty-*",
		true, "the policy cost weighs cache against load without thresholds; see docs/routing.md",
	},
	{"eviction-interval* max-tree-size", true, "bound the block map with --ttl and --max-index-bytes"},
	{"worker-startup-*", true, "a backend is used whenever it is healthy; wait for GET /readiness"},
	{
		"retry-* cb-* health-*-threshold health-check-timeout-secs health-check-endpoint disable-retries disable-circuit-breaker disable-health-check",
		true, "retries, breakers and health checks are always on; see docs/failures.md",
	},
	{"log-dir", true, "the log goes to standard error; see also --access-log"},
	{"request-id-headers", true, "the request's id is in X-Request-Id"},
	{"prometheus-duration-buckets", true, "the buckets are fixed; see docs/metrics.md"},
	{"model-path tokenizer-path tokenizer-cache-* chat-template", true, "routing needs no tokenizer; the KV index can use --tokenizer"},

	{"api-key api-key-validation-urls", false, "list clients' keys in --keys-file, and give each backend its own with api_key_file in --config"},
	{"control-plane-* jwt-*", false, "protect the admin API with --admin-token-file or --admin-tls-client-ca"},
	{"ca-cert-paths client-cert-path client-key-path", false, "give backends ca_file in --config; client certificates need a sidecar"},
	{"service-discovery* *selector vllm-discovery-address", false, "give the pods a Service, and use --discover k8s://NAMESPACE/SERVICE"},
	{"max-concurrent-requests", false, "set --max-active, which counts for each backend"},
	{"rate-limit-tokens-per-second", false, "set limits in --keys-file"},
	{"kv-event-* pd-kv-events", false, "use --events ID=ENDPOINT"},
	{"kv-connector", false, "only nixl is supported"},
	{"enable-trace otlp-traces-endpoint", false, "use --trace-endpoint with the collector's OTLP/HTTP URL"},
	{"reasoning-parser tool-call-parser mcp-config-path", false, "set it at the engines: answers pass unchanged"},
	{"history-backend oracle-* postgres-* redis-*", false, "leave it out, and let the engines store responses"},
	{"static-* routing-logic", false, "these are flags of production-stack's router: list each engine with --backend URL, and its models are found; see docs/migrate.md"},
	{"wasm-middleware* *program-scheduling*", false, "leave it out, or keep that router; see docs/migrate.md"},
}

// redundantValues has, by flag, the values that ask for what the gateway does anyway. Such a use of the flag
// is dropped. The routers' --backend is a kind of engine.
var redundantValues = map[string][]string{
	"backend":                 {"sglang", "vllm", "trtllm"},
	"kv-connector":            {"nixl"},
	"history-backend":         {"none"},
	"max-concurrent-requests": {"-1"},
}

func seconds(words []string) []document.Value {
	return scalars([]string{strings.Join(words, " ") + "s"})
}

// backendsWithRole converts a URL, and the bootstrap port or "none" behind it.
func backendsWithRole(role string) func([]string) []document.Value {
	field := func(key, text string) document.Field {
		return document.Field{Key: key, Value: document.Value{Kind: document.Scalar, Text: text}}
	}
	return func(words []string) []document.Value {
		url, port, _ := strings.Cut(strings.Join(words, " "), " ")
		fields := []document.Field{field("url", url), field("role", role)}
		if port != "" && !strings.EqualFold(port, "none") {
			fields = append(fields, field("bootstrap_port", port))
		}
		return []document.Value{{Kind: document.Mapping, Fields: fields}}
	}
}

// readPolicy reads a policy by its own name, or by a router's.
func readPolicy(name string) (string, error) {
	name = cmp.Or(routerPolicies[name], name)
	return name, router.CheckPolicy(name)
}
