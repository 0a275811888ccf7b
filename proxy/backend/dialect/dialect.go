// Package dialect holds what KVCA knows about each inference server, one file for each: how it is
// recognized, where it reports health and load, how it spells models, and how it words its errors.
// The package opens no socket and reads no clock. It gets an engine's responses from its caller.
//
// Detect gives a backend one Dialect, which says what to ask it. Metrics, model cards and errors
// are read with the patterns of all dialects, because they may come before the engine is known, or
// through a proxy that hides it.
//
// A card is a model's entry in /v1/models, and an exposition is the text of one page of metrics. No
// engine says outright that its model has linear attention or sliding windows, so cache_layout.go
// works that out from the sizes in its metrics.
//
// docs/dev/development.md says how to add an engine.
//
// # Checkpoints
//
// A model with linear attention or sliding windows can resume a prompt only at a checkpoint, where
// the engine has saved the state of those layers. vLLM 0.36 and SGLang 1.0.1 save one where a
// prompt diverges from an earlier one. So an engine computes a shared system prompt twice, and hits
// begin with the third chat.
//
// vLLM also saves a checkpoint at the end of a prompt and, with linear attention, at the end of a
// response. SGLang with linear attention saves one at the end of a response, and at the end of the
// prompt only if the response is short. A follow-up request can use the response's checkpoint only
// if it repeats the response exactly, including its reasoning.
//
// # Limits
//
//   - SGLang shows its checkpoints only with --enable-metrics. Its --metrics-server-port is found
//     only if the backend's URL has SGLang's own --port.
//   - On SGLang 1.0.1, requests with different images share no cached prefix.
//   - At TGI's /generate, routing ignores adapter_id and truncate, which can change what is cached.
//   - mlx-lm and TabbyAPI don't say which model is loaded. Among equally busy servers, a node
//     prefers the one that got its last request for the model.
package dialect

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"

	"kvca/router/fleet"
)

// all lists the dialects in the order in which Detect tries them.
var all = []*Dialect{vllm, sglang, llamaCpp, tgi, tensorRT, nim, llamaSwap, lmStudio, Ollama, Generic}

// Paths that most engines have.
const (
	HealthPath = "/health"
	ModelsPath = "/v1/models"
)

// Bounds on what an engine may say about itself. Anything larger is treated as an error.
const (
	MaxCacheTokens = 1 << 40
	MaxModels      = 1024    // names that one engine serves
	MaxRanks       = 1024    // data-parallel ranks of one engine
	MaxSlots       = 1 << 20 // requests that one engine runs at once
)

// Dialect describes one kind of engine. It never changes. Every field but Name is optional.
type Dialect struct {
	// Name is the engine's name in status.
	Name string
	// CachingAdvice is a sentence that tells an operator how to switch the engine's prefix cache
	// on.
	CachingAdvice string
	// ContextAdvice tells an operator how to stop the truncation that Properties.CutsPrompts
	// reports.
	ContextAdvice string
	// metricsFlag switches the engine's metrics on, and cachedTokensFlag the count of cached tokens
	// in its responses.
	metricsFlag, cachedTokensFlag string
	// UsesCacheSalt says that requests with different values of cache_salt share nothing in the
	// engine's cache. An unknown engine has neither this nor IgnoresCacheSalt.
	UsesCacheSalt bool
	// CacheSwitch is the field of a request whose value false makes the engine compute the whole
	// prompt; "" for none.
	CacheSwitch string
	// IgnoresCacheSalt says that requests with different values of cache_salt share the engine's
	// cache. SaltScope is a phrase that says for which requests, and is "" for all.
	IgnoresCacheSalt bool
	SaltScope        string
	// refusesSaltAt has the paths at which a request with cache_salt fails. Such a dialect also has
	// IgnoresCacheSalt, so that status warns of the salts that the gateway leaves out.
	refusesSaltAt []string
	// owner is the owned_by of the engine's model cards.
	owner string
	// ownsCard recognizes a card whose owned_by is not fixed.
	ownsCard func(ModelCard) bool

	// ReadyPath is asked in place of HealthPath, which may make this engine generate a token. It
	// fails during a pause. An engine whose TestRequest has failed may fail ReadyPath until a
	// TestRequest succeeds.
	ReadyPath string
	// TestRequest tests the engine's scheduler. Engines with slots have none: it would overwrite a
	// cached prompt, or load a model.
	TestRequest *TestRequest
	// PausedPath is where the engine says whether it is paused, and IsPaused reads that response. A
	// trainer may add the PausePath, which pauses the engine, without it.
	PausedPath, PausePath string
	IsPaused              func(body []byte) bool
	// WeightsPath is where the engine reports its weights, in the JSON fields model_path or
	// weight_version.
	WeightsPath string
	// KeepsCacheAtUpdate says that an update of the engine's weights clears no cache.
	KeepsCacheAtUpdate bool

	// metricsPath is where the engine has Prometheus metrics, if not at /metrics.
	metricsPath string
	// MayBeNIM says that NIM ships this engine, so its metrics may be at NIMMetricsPath.
	MayBeNIM bool
	// modelMetricsPaths implements ModelMetricsPaths.
	modelMetricsPaths func(cards []ModelCard) (paths []string, perModel bool)
	// metricPrefixes are the prefixes of the engine's metric names.
	metricPrefixes []string
	// metrics has a reader for each metric that matters. readOtherMetric gets the names of the
	// rest.
	metrics         map[string]sampleReader
	readOtherMetric func(s *scraper, name []byte)
	// GaugesLag says that the gauges of the engine's metrics may still count requests that have
	// ended many steps ago.
	GaugesLag bool
	// counters names the metrics that count tokens.
	counters counterNames
	// LoadsPath is where the engine reports its load if it has no metrics, in the form that
	// ParseLoads reads.
	LoadsPath  string
	ParseLoads func(body []byte) (Load, error)
	// readProperties asks for what the engine's metrics lack. cards is not empty.
	readProperties func(get Getter, cards []ModelCard) (Properties, error)

	// Transfer is the only protocol by which the engine can send or receive a KV cache.
	Transfer string
	// ReadMode asks for the engine's fixed role in transfers: prefill, decode, or another word for
	// none. It returns "" if the engine does not say.
	ReadMode func(get Getter) (string, error)

	// rankSince has the paths at which the engine reads RankHeader only from some version on.
	rankSince map[string]version
	// rankMembers has the paths at which the engine reads a field of the body instead.
	rankMembers map[string]string

	// usagePaths are where a stream has usage only if stream_options asks for it, and then in one
	// further event.
	usagePaths []string

	// priority is where the engine reads no header for a request's priority.
	priority bodyPriority

	// adapterPaths are where the engine applies the adapter that the model's name stands for; nil
	// for everywhere. loraPathPaths are where it applies the adapter of the field lora_path.
	adapterPaths, loraPathPaths []string

	// fixCard makes a model card fit for clients. It gets the cards of all engines.
	fixCard func(*ModelCard)
	// contextLength reads a card without max_model_len. It returns tokens, or 0.
	contextLength func(ModelCard) int64
	// aliases returns the further names that a card lists.
	aliases func(ModelCard) []string
	// nameKey is the same for all names that the engine treats as one model.
	nameKey func(name string) string
	// DefaultModel is the name that the engine's clients send for the engine's base model.
	DefaultModel string
	// ChoosesByName says that the engine runs the model that a request specifies, whatever name the
	// response has.
	ChoosesByName bool
	// AssumesModel says that the engine serves a request without a model.
	AssumesModel bool
	// TakesNumCtx says that the engine loads a model with the context that a request specifies in
	// options.num_ctx.
	TakesNumCtx bool
	// RefusesServiceTier says that a request with the field service_tier fails.
	RefusesServiceTier bool

	// RendersOwnWay says that the engine gives its chat template other values than vLLM does, for a
	// chat with tools or with a message of several texts. A local tokenizer follows vLLM, so only
	// the engine knows the tokens of such a chat.
	RendersOwnWay bool

	signs  Signs
	errors errorWords
	// unwrapError returns the error that an error response really means, or 0 if its status is
	// right.
	unwrapError func(status int, body []byte) (trueStatus int, text []byte)
	// readAbort reads the last event of a stream at the engine's native API. status is 0 unless the
	// event is an error.
	readAbort func(event []byte) (status int, text []byte)
}

// Getter decodes an engine's JSON response to a GET. It leaves into alone, and returns nil, if the
// engine rejects the path with a 4xx.
type Getter func(path string, into any) error

// TestRequest is a request for one token.
type TestRequest struct {
	Path string
	// Body makes the JSON to post. Without it the test request is a health check, sent by GET: that
	// succeeds whenever the scheduler is seen to work, and returns 503 if it is not.
	Body func(baseModel string) []byte
}

// IsHealthCheck reports whether the test request has no Body.
func (c *TestRequest) IsHealthCheck() bool { return c.Body == nil }

// Properties is what an engine says about itself outside its metrics.
type Properties struct {
	Capacity fleet.Capacity
	// Ranks is the number of the engine's data-parallel ranks, up to MaxRanks; 0 if it does not
	// say.
	Ranks int
	// MaySleep says that the engine unloads its model when idle, and counts a scrape as work.
	MaySleep bool
	// BootstrapPort is where the engine meets decode engines if it is a prefill engine; 0 if it
	// does not say.
	BootstrapPort int
	// APIPort is where the engine listens, and MetricsPort where it has its metrics instead; 0 if
	// it does not say.
	APIPort, MetricsPort int
	// HasStorage says that the engine may keep prompts in a storage backend, which its flush leaves
	// alone.
	HasStorage bool
	// IgnoresSaltAt has the paths at which this version or frontend ignores cache_salt.
	IgnoresSaltAt []string
	// CheckpointPool is a pool for the checkpoints of linear layers that the engine's metrics omit.
	CheckpointPool CheckpointPool
	// Fixed says that all of this holds until the engine restarts.
	Fixed bool
	// MaxTokens bounds the prompt and response of a request, whatever context the engine's cards
	// list; 0 if it does not say.
	MaxTokens int64
	// StepLimit is how long one step may take before the engine ends itself; 0 if it does not say.
	StepLimit time.Duration
	// CutsPrompts says that the engine truncates a prompt that exceeds its context, and serves it.
	CutsPrompts bool
	// Contexts has the engine's models by name, loaded or not, if it sets a context at each load.
	// It has up to 2*MaxModels entries.
	Contexts map[string]ModelContext
}

// ModelContext is what an engine says about one model's context, in tokens. 0 is unknown.
type ModelContext struct {
	// Loaded is the context in memory, and Longest is the most that the model accepts.
	Loaded, Longest int64
	// IsSoft says that Loaded is only advice: the engine truncates nothing, and accepts any prompt
	// up to Longest.
	IsSoft bool
}

// addContext records what is known about a model's context, and keeps what is known already.
func (p *Properties) addContext(model string, c ModelContext) {
	if p.Contexts == nil {
		p.Contexts = make(map[string]ModelContext)
	}
	if known, ok := p.Contexts[model]; ok || len(p.Contexts) < 2*MaxModels {
		p.Contexts[model] = ModelContext{Loaded: max(known.Loaded, c.Loaded), Longest: max(known.Longest, c.Longest), IsSoft: known.IsSoft || c.IsSoft}
	}
}

// Named returns the dialect with this Name, or Generic.
func Named(name string) *Dialect {
	for _, d := range all {
		if d.Name == name {
			return d
		}
	}
	return Generic
}

// Detect returns the dialect of an engine by its first model card, or else byMetrics, which is the
// Load.Dialect of its metrics. It returns Generic if neither identifies the engine.
func Detect(cards []ModelCard, byMetrics *Dialect) *Dialect {
	if len(cards) > 0 {
		if i := slices.IndexFunc(all, func(d *Dialect) bool { return d.owns(cards[0]) }); i >= 0 {
			return all[i]
		}
	}
	return cmp.Or(byMetrics, Generic)
}

func (d *Dialect) owns(c ModelCard) bool {
	return d.owner != "" && c.OwnedBy == d.owner || d.ownsCard != nil && d.ownsCard(c)
}

// CountsIfAsked reports whether the engine is known to accept stream_options.include_usage at a
// path, and to need it.
func (d *Dialect) CountsIfAsked(path string) bool { return slices.Contains(d.usagePaths, path) }

// RejectsField reports whether a request with a field that the gateway adds is known to fail at a
// path.
func (d *Dialect) RejectsField(field, path string) bool {
	return field == "cache_salt" && slices.Contains(d.refusesSaltAt, path)
}

// IgnoresAdapter reports whether the engine responds from the base model at a path, although the
// request specifies an adapter: as its model, in the field lora_path, or in both. An unknown engine
// may apply either, and so may one that wraps others.
func (d *Dialect) IgnoresAdapter(path string, asModel, inLoRAPath bool) bool {
	byModel := asModel && (d.adapterPaths == nil || slices.Contains(d.adapterPaths, path))
	byMember := inLoRAPath && (d == Generic || d == llamaSwap || d == nim || slices.Contains(d.loraPathPaths, path))
	return !byModel && !byMember
}

// MetricsPath returns where the engine has what a MetricsParser reads.
func (d *Dialect) MetricsPath() string { return cmp.Or(d.metricsPath, "/metrics") }

// ModelMetricsPaths reports whether an engine with these cards has metrics for each model in place
// of MetricsPath. It returns the paths of those that may be asked without loading or waking a
// model.
func (d *Dialect) ModelMetricsPaths(cards []ModelCard) (paths []string, perModel bool) {
	if d.modelMetricsPaths == nil || len(cards) == 0 {
		return nil, false
	}
	return d.modelMetricsPaths(cards)
}

// ReadProperties asks the engine for what its metrics lack. Most engines are asked nothing, and
// have the zero value.
func (d *Dialect) ReadProperties(get Getter, cards []ModelCard) (Properties, error) {
	if d.readProperties == nil || len(cards) == 0 {
		return Properties{}, nil
	}
	return d.readProperties(get, cards)
}

// FromEngine marks a value as reported by the engine.
func FromEngine[T any](value T) fleet.Sourced[T] {
	return fleet.Sourced[T]{Value: value, From: fleet.FromEngine}
}

// Generic is any server with OpenAI's API. It has the error messages that belong to no single
// engine.
var Generic = &Dialect{
	Name: "generic",

	metricPrefixes: []string{"process_"},
	metrics:        map[string]sampleReader{"process_start_time_seconds": (*scraper).readStart},

	// A proxy may hide these engines.
	signs: Signs{ReportsProgress: true, FailureReason: sglangInterrupted},
	errors: errorWords{
		fullQueue:  []string{"overload", "too many requests", "at capacity"},
		tooLong:    []string{"context length", "context_length_exceeded"},
		badRequest: []string{"invalid_request_error", "invalid_prompt"},
		noPath:     []string{`{"detail":"NotFound"}`}, // FastAPI
	},
}

// MetricsNote tells an operator what follows from an engine without metrics, and which flag it
// lacks.
func (d *Dialect) MetricsNote() string {
	unknown := "its load or its cache usage"
	if d.LoadsPath != "" {
		unknown = "its cache hit counters or its cache type"
	}
	return withFlag("It reports no metrics, so KVCA does not see "+unknown+".", d.metricsFlag)
}

// CachedTokensNote is like MetricsNote, for an engine whose responses have no count of cached
// tokens.
func (d *Dialect) CachedTokensNote() string {
	return withFlag("Its responses don't report cached tokens, so KVCA can't show hits by tenant or correct the cache's size.", d.cachedTokensFlag)
}

func withFlag(note, flag string) string {
	if flag == "" {
		return note
	}
	return note + " Start it with " + flag + "."
}

// bodyPriority says where an engine reads a request's priority only from the body's field
// "priority", and not from a header.
type bodyPriority struct {
	paths      []string
	lowerFirst bool
}

// BodyPriority returns the value for the body's field "priority" at a path, given a priority of
// which higher goes first. ok is false if the engine does not need that field there.
func (d *Dialect) BodyPriority(path string, priority int) (value int, ok bool) {
	if d.priority.lowerFirst {
		priority = -priority
	}
	return priority, slices.Contains(d.priority.paths, path)
}

// RankHeader tells an engine which of its data-parallel ranks is to compute a request.
const RankHeader = "X-Data-Parallel-Rank"

// version is an engine's major, minor and patch version.
type version [3]int

// parseVersion returns the zero value for a text that is not a version.
func parseVersion(text string) (v version) {
	if n, _ := fmt.Sscanf(text, "%d.%d.%d", &v[0], &v[1], &v[2]); n < 2 {
		return version{}
	}
	return v
}

func (v version) isBefore(other version) bool { return slices.Compare(v[:], other[:]) < 0 }

// RanksNeedVersion reports whether IgnoresRank depends on the engine's version.
func (d *Dialect) RanksNeedVersion() bool { return len(d.rankSince) > 0 }

// IgnoresRank reports whether the engine chooses a rank by itself at a path, whatever the request
// specifies. engineVersion comes from ReadVersion. An unknown one counts as old.
func (d *Dialect) IgnoresRank(path, engineVersion string) bool {
	since, varies := d.rankSince[path]
	if !varies {
		return false
	}
	return parseVersion(engineVersion).isBefore(since)
}

// RankMember returns the field of the body that specifies the rank at a path, or "" if RankHeader
// does.
func (d *Dialect) RankMember(path string) string { return d.rankMembers[path] }

// rankRefusal is how SGLang and vLLM reject a rank. It must be the whole message, since other
// messages quote what a client has sent.
var rankRefusal = regexp.MustCompile(`[{,] ?"message": ?"(?:routed_dp_rank=|data_parallel_rank )\d+ (?:is )?out of range \[0, (\d{1,4})\)\.?"`)

// ParseRankRefusal reports whether the JSON of an error rejects a rank, and how many ranks the
// engine has.
func ParseRankRefusal(text []byte) (ranks int, refused bool) {
	match := rankRefusal.FindSubmatch(text)
	if match == nil {
		return 0, false
	}
	ranks, _ = strconv.Atoi(string(match[1])) // four digits
	return max(ranks, 1), true
}

// Signs say how to read an engine's responses, beyond what their API defines. The zero value is
// cautious: it fits a server that may be any engine.
type Signs struct {
	// NeverAborts says that the engine can't end a response early cleanly. A response without
	// output is then complete.
	NeverAborts bool
	// RoleEndsPrefill says that a chat's role comes with the first token. A parser may keep that
	// token and many more from the client, as in a tool call or in hidden reasoning.
	RoleEndsPrefill bool
	// ReportsProgress says that events may report the progress of a prefill, as llama.cpp's do
	// under return_progress.
	ReportsProgress bool
	// FailureReason is a finish_reason that a stream has in place of an error event; "" for none.
	FailureReason string
}

// Signs returns the signs of an engine whose model cards have this owned_by.
func (d *Dialect) Signs(owner string) Signs {
	signs := d.signs
	// Another frontend, such as vLLM's in Rust, may send the role before the prefill.
	if owner != d.owner {
		signs.RoleEndsPrefill = false
	}
	return signs
}

// The protocols by which engines hand over a KV cache, as configuration and status name them.
const (
	// TransferNIXL makes the decode engine fetch the cache after the prefill engine has responded.
	TransferNIXL = "nixl"
	// TransferMooncake makes the prefill engine send the cache when the decode engine asks for it,
	// after the prefill engine has responded.
	TransferMooncake = "mooncake"
	// TransferBootstrap makes both engines meet at the prefill engine's bootstrap port.
	TransferBootstrap = "sglang"
)

// maxWordBytes bounds a version or a mode.
const maxWordBytes = 64

// Connector is the KV connector that an engine's metrics show. A greater value is more specific.
type Connector uint8

// The connectors.
const (
	NoConnector Connector = iota
	OtherConnector
	MooncakeConnector
	NIXLConnector
)

// SaltlessStore is a KV store behind an engine that finds a prompt by its tokens alone, whatever
// its cache salt is.
type SaltlessStore uint8

// The stores that vLLM's metrics show.
const (
	NoSaltlessStore SaltlessStore = iota
	// LMCache is LMCacheConnectorV1, which runs inside vLLM. LMCache's own server does use salts.
	LMCache
	// HF3FS is the connector for DeepSeek's 3FS.
	HF3FS
)

// LMCacheTag is a field of kv_transfer_params that LMCache makes a part of its keys.
const LMCacheTag = "lmcache.tag.tenant"

func (s SaltlessStore) String() string { return [...]string{"", "LMCache", "3FS"}[s] }

// WithTransfer returns the dialect of the engine that has only this protocol, or else d. A protocol
// in a backend's configuration thereby identifies an engine that its model list hides.
func (d *Dialect) WithTransfer(protocol string) *Dialect {
	for _, other := range all {
		if protocol != "" && other.Transfer == protocol {
			return other
		}
	}
	return d
}

// ReadVersion asks vLLM for its version. It returns "" if the engine does not say.
func ReadVersion(get Getter) (string, error) { return readWord(get, "/version", "version") }

// readWord returns a short text field of the JSON object at a path, or "" if there is none.
func readWord(get Getter, path, name string) (string, error) {
	var members map[string]any
	err := get(path, &members)
	word, _ := members[name].(string)
	return word[:min(len(word), maxWordBytes)], err
}
