package engine

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"strconv"
	"strings"
)

// SGLang makes a server imitate SGLang 1.0.1: its routes, metrics, events, API keys and errors.
// Successful responses of the OpenAI and Anthropic APIs and of /tokenize keep vLLM's fields.
type SGLang struct {
	// APIKey is --api-key, and AdminKey is --admin-api-key. "": none.
	APIKey, AdminKey string
	// TellsSlots puts Profile.MaxSeqs into /server_info, as the real engine does.
	TellsSlots bool
}

const (
	sglangVersion        = "1.0.1"
	defaultBootstrapPort = 8998
	weightsPath          = "/update_weights_from_disk"
	flushPath            = "/flush_cache"
)

// playsSGLang reports whether the server imitates SGLang.
func (s *Server) playsSGLang() bool { return s.cfg.SGLang != nil }

func (s *Server) addSGLangRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST "+generatePath, s.inference(&s.faults, scheduled((*call).generate)))
	mux.HandleFunc("POST /abort_request", s.plain((*call).abort))
	mux.HandleFunc("GET /ready", s.health)
	mux.HandleFunc("GET /health_generate", s.health)
	mux.HandleFunc("GET /model_info", s.plain((*call).modelInfo))
	mux.HandleFunc("GET /server_info", s.plain((*call).serverInfo))
	mux.HandleFunc("GET /v1/loads", s.plain((*call).loads))
	mux.HandleFunc("GET /metrics", s.sglangMetrics)
	for _, path := range []string{flushPath, weightsPath} {
		mux.HandleFunc("POST "+path, s.plain(func(*call) (any, error) {
			if !s.clearIfIdle() {
				return nil, badRequest("", "Cache not flushed because there are pending requests.")
			}
			return map[string]bool{"success": true}, nil
		}))
	}
}

// checkKey returns the status with which a request is rejected for its key, or 0. If an admin key
// is set, control requests accept only that key. Without one, weights can't be changed.
func (c *SGLang) checkKey(r *http.Request) int {
	want := c.APIKey
	switch path := r.URL.Path; {
	case strings.HasPrefix(path, "/health"), path == "/ready", path == "/metrics", strings.HasPrefix(path, "/sim/"):
		return 0
	case path == weightsPath && c.AdminKey == "":
		return http.StatusForbidden
	case path == weightsPath, path == flushPath:
		want = cmp.Or(c.AdminKey, want)
	}
	if want != "" && r.Header.Get("Authorization") != "Bearer "+want {
		return http.StatusUnauthorized
	}
	return 0
}

// modelInfo serves GET /model_info, where SGLang reports its disaggregation role.
func (c *call) modelInfo() (any, error) {
	mode := cmp.Or(string(c.s.cfg.Transfer.Role), "null")
	return map[string]any{"model_path": c.s.cfg.Model, "is_generation": true, "disaggregation_mode": mode}, nil
}

// serverInfo serves GET /server_info. It reports only the first rank's event ports, so several
// ranks need ports other than 0.
func (c *call) serverInfo() (any, error) {
	cfg := &c.s.cfg
	info := map[string]any{
		"version": sglangVersion, "dp_size": cfg.Ranks, "page_size": cfg.Profile.BlockTokens, "kv_events": nil,
		"disaggregation_bootstrap_port": cmp.Or(portOf(cfg.Transfer.Bootstrap), defaultBootstrapPort),
	}
	if cfg.SGLang.TellsSlots {
		info["internal_states"] = []map[string]int{{"effective_max_running_requests_per_dp": cfg.Profile.MaxSeqs}}
	}
	if endpoint, replay := c.s.EventSockets(); endpoint != "" {
		events := map[string]any{
			"publisher": "zmq", "endpoint_host": "*", "endpoint_port_base": portOf(endpoint), "topic": "",
			"block_size": cfg.Profile.BlockTokens, "dp_size": cfg.Ranks,
		}
		if replay != "" {
			events["replay_endpoint_port_base"] = portOf(replay)
		}
		info["kv_events"] = events
	}
	return info, nil
}

// portOf returns the port of an address or a tcp:// endpoint, or 0.
func portOf(address string) int {
	_, text, _ := net.SplitHostPort(strings.TrimPrefix(address, "tcp://"))
	port, _ := strconv.Atoi(text)
	return port
}

// loads serves GET /v1/loads.
func (c *call) loads() (any, error) {
	var loads []any
	for i, r := range c.s.ranks {
		st := r.state()
		loads = append(loads, map[string]any{
			"dp_rank": i, "num_running_reqs": st.Running, "num_waiting_reqs": st.Queued,
			"max_total_num_tokens": c.s.cfg.layout().ReportedTokens(), "token_usage": st.KVUsage,
		})
	}
	return map[string]any{"version": sglangVersion, "process_start_time": c.s.born.Unix(), "loads": loads}, nil
}

// shareCachedTokens gives each choice the hits of the last one. SGLang caches a prompt before it
// runs several choices, so even a new prompt is reported as cached.
func shareCachedTokens(jobs []*job) {
	for i := len(jobs) - 2; i >= 0; i-- {
		if next := jobs[i+1]; next.digest == jobs[i].digest {
			jobs[i].cached = max(jobs[i].cached, next.cached)
		}
	}
}

const responsesPath = "/v1/responses"

// schedulerRefusals are the errors with which SGLang's scheduler drops a request. A stream has sent
// its status 200 by then.
var schedulerRefusals = map[string]*apiError{
	failFullQueue:      {Status: http.StatusServiceUnavailable, Message: "The request queue is full."},
	failWaitingTimeout: {Status: http.StatusServiceUnavailable, Message: "Request waiting timeout reached."},
}

func sglangTooLong(prompt, limit int) *apiError {
	return badRequest("", "Input length (%d tokens) exceeds the maximum allowed length (%d tokens). This model's maximum context "+
		"length is %[2]d tokens on this server. Use a shorter input or enable --allow-auto-truncate.", prompt, limit)
}

// flat returns the error in the format of SGLang's chats and completions.
func (e *apiError) flat() map[string]any {
	kind := e.Kind
	if e.Status >= http.StatusInternalServerError {
		kind = strconv.Itoa(e.Status)
	}
	return map[string]any{"object": "error", "message": e.Message, "type": kind, "param": nil, "code": e.Status}
}

// refuseAsSGLang sends an error response. For an invalid streaming request, three of the APIs send
// the error inside the stream.
func (c *call) refuseAsSGLang(e *apiError) {
	path, mistake := c.r.URL.Path, e.Status == http.StatusBadRequest
	switch {
	case mistake && c.steering.Stream && (c.anthropic || path == responsesPath || path == generatePath):
		_ = c.stream().fail(e) // the call is over either way
	case c.anthropic:
		c.writeJSON(e.Status, e.body(true))
	case path == responsesPath && e.Status >= http.StatusInternalServerError:
		wrapped := apiError{Status: http.StatusBadRequest, Kind: "invalid_request_error", Message: fmt.Sprintf("%d: %s", e.Status, e.Message)}
		c.writeJSON(wrapped.Status, wrapped.body(false))
	case path == responsesPath, mistake && path == generatePath:
		c.writeJSON(e.Status, e.body(false))
	default:
		c.writeJSON(e.Status, []byte(encode(e.flat())))
	}
}

// failAsSGLang queues the events that end a stream with an error.
func (st *stream) failAsSGLang(e *apiError) {
	switch path := st.c.r.URL.Path; {
	case st.c.anthropic: // SGLang wraps the error in a complete message
		if !st.begun {
			st.event("message_start", `{"type":"message_start","message":{"type":"message","role":"assistant","content":[]}}`)
		}
		st.event("error", string(e.body(true)))
		st.event("message_stop", `{"type":"message_stop"}`)
		return
	case path == responsesPath: // whatever the cause, and without a status
		st.event("response.failed", `{"type":"response.failed","response":{"object":"response","status":"failed","output":[],`,
			`"error":{"code":"server_error","message":`, encode(e.Message), `}}}`)
		return
	case path == generatePath && e.Status >= http.StatusInternalServerError: // looks like an empty response
		reason := map[string]any{"type": "abort", "status_code": e.Status, "message": e.Message}
		st.event("", `{"text":"","output_ids":[],"meta_info":{"finish_reason":`, encode(reason), `,"completion_tokens":0}}`)
	default:
		st.event("", `{"error": `, encode(e.flat()), `}`)
	}
	st.event("", "[DONE]")
}

const generatePath = "/generate"

// steering holds the fields that SGLang reads from the body of every API.
type steering struct {
	Stream bool   `json:"stream"`
	Rank   *int   `json:"routed_dp_rank"`
	Room   *int64 `json:"bootstrap_room"`
}

// readSteering fills c.steering, and leaves the body to be read again.
func (c *call) readSteering() error {
	raw, err := c.readBody()
	c.r.Body = io.NopCloser(bytes.NewReader(raw))
	_ = json.Unmarshal(raw, &c.steering) // the endpoint rejects a malformed body
	return err
}

// namedRank returns the rank that the request asks for, or "". SGLang ignores the header at
// /generate, and a prefill engine derives the rank from the bootstrap room if none is specified.
func (c *call) namedRank() string {
	header := c.r.Header.Get("X-Data-Parallel-Rank")
	switch {
	case header != "" && c.r.URL.Path != generatePath:
		return header
	case c.steering.Rank != nil:
		return strconv.Itoa(*c.steering.Rank)
	case c.steering.Room != nil && c.s.cfg.Transfer.Role == RolePrefill:
		return strconv.FormatInt(*c.steering.Room%int64(len(c.s.ranks)), 10)
	}
	return ""
}

// generate serves SGLang's own API, for one prompt. Each event of a stream has the whole text so
// far.
func (c *call) generate() error {
	var q struct {
		Text     json.RawMessage `json:"text"`
		IDs      json.RawMessage `json:"input_ids"`
		Salt     *string         `json:"cache_salt"`
		Sampling struct {
			MaxTokens *int `json:"max_new_tokens"`
		} `json:"sampling_params"`
	}
	if err := c.decode(&q); err != nil {
		return err
	}
	completion := completionRequest{sampling{MaxTokens: q.Sampling.MaxTokens, CacheSalt: q.Salt}, q.Text}
	if len(q.IDs) > 0 {
		completion.Prompt = q.IDs
	}
	jobs, _, err := c.completionJobs(&completion)
	if err != nil {
		return err
	}
	if len(jobs) > 1 {
		return badRequest("", "a batch of %d prompts is not simulated: send one", len(jobs))
	}
	id := c.id("")
	if !c.steering.Stream {
		if err := c.complete(jobs); err != nil {
			return err
		}
		return c.answer(generated(id, jobs[0]))
	}
	st := c.stream()
	if err := st.follow(jobs, func(j *job) { st.event("", encode(generated(id, j))) }); err != nil {
		return err
	}
	st.event("", "[DONE]")
	return st.flush()
}

// generated returns the /generate response with the text so far.
func generated(id string, j *job) any {
	j.fresh()
	var reason any
	if j.done {
		reason = map[string]string{"type": j.finish}
	}
	return struct {
		Text string         `json:"text"`
		Meta map[string]any `json:"meta_info"`
	}{j.text[:j.sent], map[string]any{
		"id": id, "finish_reason": reason, "prompt_tokens": len(j.prompt), "completion_tokens": j.produced, "cached_tokens": j.cached,
	}}
}

// sglangMetrics writes the metrics of each rank's scheduler, and counters for the whole server that
// increase when a request ends.
func (s *Server) sglangMetrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	var ended Totals
	var byRank [][]family
	s.Inspect(func(e *Engine) {
		byRank = append(byRank, append(sglangFamilies(e), s.cfg.sglangPoolFamilies(e)...))
		ended.Prompt += e.stats.Ended.Prompt
		ended.Cached += e.stats.Ended.Cached
		ended.Output += e.stats.Ended.Output
	})
	s.writeSGLangRanks(w, byRank)
	counter := func(name string, value uint64) {
		_, _ = fmt.Fprintf(w, "# TYPE sglang:%s counter\nsglang:%[1]s{model_name=%q} %d\n", name, s.cfg.Model, value)
	}
	counter("prompt_tokens_total", ended.Prompt)
	counter("cached_tokens_total", ended.Cached)
	counter("generation_tokens_total", ended.Output)
}

func (s *Server) writeSGLangRanks(w io.Writer, byRank [][]family) {
	for k, f := range byRank[0] {
		_, _ = fmt.Fprintf(w, "# HELP %s %s\n# TYPE %[1]s %[3]s\n", f.name, f.help, f.kind)
		for i, families := range byRank {
			for _, m := range families[k].samples {
				_, _ = fmt.Fprintf(w, "%s{dp_rank=\"%d\"%s,model_name=%q} %g\n", f.name, i, m.labels, s.cfg.Model, m.value)
			}
		}
	}
}

// sglangWindowRatio is the size of SGLang's sliding-window pool relative to its full-attention pool
// (--swa-full-tokens-ratio).
const sglangWindowRatio = 0.8

// sglangPoolFamilies are the metrics that report the sizes of one scheduler's pools. The metrics of
// linear states count slots.
func (c *ServerConfig) sglangPoolFamilies(e *Engine) []family {
	l := c.layout()
	tokens := float64(l.ReportedTokens())
	families := []family{one("sglang:max_total_num_tokens", "gauge", "The cache's size in tokens.", tokens)}
	if p := e.stateSlots; p != nil {
		families = append(families,
			one("sglang:mamba_available_tokens", "gauge", "Free slots for linear states.", float64(p.free()-p.lru)),
			one("sglang:mamba_evictable_tokens", "gauge", "Slots with a checkpoint that no request holds.", float64(p.lru)),
			one("sglang:mamba_used_tokens", "gauge", "Slots that requests hold.", float64(p.held)))
	}
	if l.Blocks > 1 {
		families = append(families, one("sglang:max_total_num_tokens_swa", "gauge", "The size of the pool for windows.", math.Floor(sglangWindowRatio*tokens)))
	}
	if c.CPUTier > 0 {
		families = append(families, one("sglang:hicache_host_total_tokens", "gauge", "The size of the offloaded KV cache in tokens.", math.Floor(c.CPUTier*tokens)))
	}
	return families
}

// sglangFamilies are the metrics of one scheduler. Its counter increases with each step, so also
// with each chunk of a prompt.
func sglangFamilies(e *Engine) []family {
	return []family{
		one("sglang:num_running_reqs", "gauge", "Running requests.", float64(e.logged.running)),
		one("sglang:num_queue_reqs", "gauge", "Waiting requests.", float64(e.logged.queued)),
		one("sglang:token_usage", "gauge", "The share of the cache in use.", float64(e.logged.held)/float64(e.pool.size)),
		one("sglang:page_size", "gauge", "A block's tokens.", float64(e.p.BlockTokens)),
		{"sglang:realtime_tokens_total", "counter", "Tokens processed.", []sample{
			{`,mode="prefill_compute"`, float64(e.stats.PrefillTokens)},
			{`,mode="prefill_cache"`, float64(e.stats.CachedTokens)},
			{`,mode="decode"`, float64(e.stats.OutputTokens - e.stats.FirstTokens)}, // first tokens come from prefill steps
		}},
	}
}
