package engine

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/state/ring"
)

// call is the state of one HTTP request in its handler.
type call struct {
	s         *Server
	w         http.ResponseWriter
	r         *http.Request
	fault     string // the fault to inject once the response has begun
	anthropic bool
	rank      *rank     // computes the response; nil for endpoints that compute nothing
	leg       leg       // its half of a disaggregated request; nil for a plain request
	legFault  string    // the fault to inject into a prefill leg's KV transfer
	dropped   *apiError // the error with which the scheduler is to reject the request
	steering  steering  // the body's stream flag, rank and bootstrap room; only for SGLang
}

// ServeHTTP responds as the real engine's server would.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s.playsSGLang() {
		if status := s.cfg.SGLang.checkKey(r); status != 0 {
			(&call{w: w}).writeJSON(status, []byte(encode(map[string]string{"error": http.StatusText(status)})))
			return
		}
	}
	if s.refuseCoreCall(w, r) {
		return
	}
	s.mux.ServeHTTP(w, r)
}

func (s *Server) routes() *http.ServeMux {
	mux := http.NewServeMux()
	for path, h := range map[string]func(*call) error{
		"/v1/chat/completions":      (*call).chat,
		"/v1/completions":           (*call).completions,
		"/v1/responses":             (*call).createResponse,
		"/v1/messages":              (*call).messages,
		"/v1/messages/count_tokens": (*call).countTokens,
		"/v1/embeddings":            (*call).embeddings,
		"/v1/rerank":                (*call).rerank,
		"/rerank":                   (*call).rerank,
		"/v1/score":                 (*call).score,
		"/score":                    (*call).score,
	} {
		mux.HandleFunc("POST "+path, s.inference(&s.faults, scheduled(h)))
	}
	mux.HandleFunc("POST /tokenize", s.inference(&s.textFaults, (*call).tokenize))
	mux.HandleFunc("POST /detokenize", s.inference(&s.textFaults, (*call).detokenize))
	switch {
	case s.playsSGLang():
		s.addSGLangRoutes(mux)
	case s.cfg.LlamaCpp:
		s.addLlamaCppRoutes(mux)
	default:
		s.addVLLMRoutes(mux)
	}
	s.addPlainRoutes(mux)
	s.addHooks(mux)
	return mux
}

// addVLLMRoutes adds the routes that SGLang lacks or has in another form.
func (s *Server) addVLLMRoutes(mux *http.ServeMux) {
	for path, h := range map[string]func(*call) error{
		"/v1/chat/completions/render": (*call).previewChat,
		"/v1/completions/render":      (*call).previewCompletions,
		"/v1/messages/render":         (*call).previewMessages,
		"/v1/responses/render":        (*call).previewResponse,
	} {
		mux.HandleFunc("POST "+path, s.inference(&s.textFaults, h))
	}
	mux.HandleFunc("GET /version", s.plain(func(*call) (any, error) { return map[string]string{"version": s.vllmVersion()}, nil }))
	mux.HandleFunc("GET /load", s.plain(func(*call) (any, error) { return map[string]int{"server_load": s.Live()}, nil }))
	mux.HandleFunc("GET /metrics", s.metrics)
	mux.HandleFunc("GET /kv_event_sources", s.plain(func(*call) (any, error) { return s.eventSources(), nil }))
	mux.HandleFunc("POST /reset_prefix_cache", s.plain(func(*call) (any, error) { return map[string]bool{"success": s.clearIfIdle()}, nil }))
	mux.HandleFunc("POST /abort_requests", s.plain((*call).abort))
	mux.HandleFunc("POST "+tokenAbortPath, s.plain((*call).abort))
	mux.HandleFunc("POST "+tokenIDsPath, s.inference(&s.faults, scheduled((*call).generateTokenIDs)))
	s.addMooncakeRoutes(mux)
	s.addSleepRoutes(mux)
	s.addPauseRoutes(mux)
}

// inference wraps an endpoint that uses the model. Such an endpoint needs a running engine, and
// fails with the faults that tests have set in f.
func (s *Server) inference(f *faults, h func(*call) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		c := &call{s: s, w: w, r: r, anthropic: strings.HasPrefix(r.URL.Path, "/v1/messages")}
		if !s.driver.running() {
			c.refuse(&apiError{Status: http.StatusServiceUnavailable, Kind: "ServiceUnavailable", Message: "engine is not running"})
			return
		}
		if err := c.checkStopping(); err != nil {
			c.discardBody()
			c.end(err)
			return
		}
		if s.playsSGLang() {
			if err := c.readSteering(); err != nil {
				c.end(err)
				return
			}
		}
		// Only a request that the engine computes can be a leg. The endpoints that tokenize or
		// render pass s.textFaults.
		if f == &s.faults {
			if err := c.receiveLeg(); err != nil {
				c.end(err)
				return
			}
		}
		// The next injected fault either ends the call here, delays it, or is saved in c.fault,
		// c.legFault or c.dropped for later.
		if c.failFirst(f) {
			return
		}
		c.end(h(c))
	}
}

// end turns a handler's error into a response, if one can still be sent. errEnded means that the
// handler has ended the response itself.
func (c *call) end(err error) {
	var api *apiError
	switch {
	case err == nil, errors.Is(err, errEnded):
	case errors.As(err, &api):
		c.s.endings.failed.Add(1)
		c.refuse(api)
	case errors.Is(err, errClientGone):
		c.s.endings.aborted.Add(1)
	default:
		// The engine has died, so break the connection, even in the middle of the response.
		panic(http.ErrAbortHandler)
	}
}

func (c *call) refuse(e *apiError) {
	if c.s.playsSGLang() {
		c.refuseAsSGLang(e)
		return
	}
	c.writeJSON(e.Status, e.body(c.anthropic))
}

func (c *call) writeJSON(status int, body []byte) {
	c.w.Header().Set("Content-Type", "application/json")
	c.w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	c.w.WriteHeader(status)
	_, _ = c.w.Write(body) // the client may have left
}

func (c *call) answer(v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	c.writeJSON(http.StatusOK, body)
	return nil
}

var errTooLarge = &apiError{Status: http.StatusRequestEntityTooLarge, Kind: "BadRequestError", Message: "request body too large"}

// readBody reads the body to its end. Until then, net/http does not notice a client that
// disconnects.
func (c *call) readBody() ([]byte, error) {
	if c.r.ContentLength > c.s.cfg.MaxBodyBytes {
		c.w.Header().Set("Connection", "close")
		return nil, errTooLarge
	}
	body, err := io.ReadAll(http.MaxBytesReader(c.w, c.r.Body, c.s.cfg.MaxBodyBytes))
	var big *http.MaxBytesError
	switch {
	case errors.As(err, &big):
		return nil, errTooLarge
	case err != nil:
		return nil, errClientGone
	}
	return body, nil
}

// decode reads the body into v.
func (c *call) decode(v any) error {
	body, err := c.readBody()
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, v); err != nil {
		return decodeError(err)
	}
	return nil
}

// model resolves the model name in a request. An empty name means the first model.
func (c *call) model(name string) (string, error) {
	known := c.s.models.names()
	if (name == "" || name == "default" && c.s.playsSGLang()) && len(known) > 0 {
		return known[0], nil
	}
	for _, k := range known {
		if k == name {
			return name, nil
		}
	}
	return "", notFound("model", "The model `%s` does not exist. Valid aliases: %s.", name, strings.Join(known, ", "))
}

// checkLength rejects a request that exceeds the context length, with the real engine's error
// message.
func (c *call) checkLength(prompt, maxTokens int) error {
	limit := c.s.cfg.MaxModelLen
	switch {
	case prompt >= limit && c.s.playsSGLang():
		return sglangTooLong(prompt, limit)
	case maxTokens > limit:
		return badRequest("max_tokens", "max_tokens=%d cannot be greater than max_model_len=%d. Please request fewer output tokens. "+
			"(parameter=max_tokens, value=%d)", maxTokens, limit, maxTokens)
	case prompt >= limit:
		return badRequest("input_tokens", "This model's maximum context length is %d tokens. However, your prompt contains %d input "+
			"tokens, which exceeds this limit even without any output tokens. Please reduce the length of the input prompt. "+
			"(parameter=input_tokens, value=%d)", limit, prompt, prompt)
	case prompt+maxTokens > limit:
		return badRequest("input_tokens", "This model's maximum context length is %d tokens. However, you requested %d output tokens "+
			"and your prompt contains at least %d input tokens, for a total of at least %d tokens. Please reduce the length of the "+
			"input prompt or the number of requested output tokens. (parameter=input_tokens, value=%d)",
			limit, maxTokens, prompt, prompt+maxTokens, prompt)
	}
	return nil
}

// id generates a response ID that is unique on this server.
func (c *call) id(prefix string) string {
	n := ring.Mix(c.s.ids.Add(1) ^ c.s.cfg.Seed ^ uint64(c.s.born.UnixNano()))
	return prefix + strconv.FormatUint(n, 16)
}

// answerID returns the ID of a response. vLLM takes it from X-Request-Id, or else from the body's
// request_id. An abort finds the jobs by that ID, which for a completion is followed by the job's
// index.
func (c *call) answerID(prefix, inBody string, jobs []*job) string {
	chosen := cmp.Or(c.r.Header.Get("X-Request-Id"), inBody)
	if chosen == "" || c.s.playsSGLang() || c.s.cfg.LlamaCpp {
		return c.id(prefix)
	}
	for _, j := range jobs {
		j.name = prefix + chosen
		if prefix == "cmpl-" {
			j.name += "-" + strconv.Itoa(j.index)
		}
	}
	return prefix + chosen
}

// vllmVersion returns the version for /version. It is 0.36 if the KV connector belongs to that
// release.
func (s *Server) vllmVersion() string {
	if f := s.cfg.Transfer.Fabric; f != nil && f.cfg.Protocol == NIXLPush {
		return "0.36.0"
	}
	return version
}

func (c *call) created() int64 { return time.Now().Unix() }

// complete waits for the full responses, which the caller then writes. If c.fault is set, it sends
// a truncated body and returns an error.
func (c *call) complete(jobs []*job) error {
	if err := c.run(jobs, func() error { return nil }); err != nil {
		return err
	}
	for _, j := range jobs {
		if j.bad {
			return badRequest("input_tokens", "the request does not fit in the cache")
		}
		c.s.endings.finished(j.finish)
	}
	return c.breakUnstreamed()
}

// stream sends the headers at once, as vLLM's server does, however long the first token takes.
func (c *call) stream() *stream {
	st := &stream{c: c, rc: http.NewResponseController(c.w)}
	c.w.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
	c.w.WriteHeader(http.StatusOK)
	_ = st.rc.Flush()
	return st
}

// scheduled wraps an endpoint whose requests go to a rank.
func scheduled(h func(*call) error) func(*call) error {
	return func(c *call) (err error) {
		c.rank, err = c.s.chooseRank(c.namedRank())
		if err != nil {
			c.discardBody()
			return err
		}
		return h(c)
	}
}

// run computes the jobs on the call's rank, once the engine is awake and not paused. It calls step
// whenever a job has made progress, and returns when all are done or at the first error. A job is
// `bad` if the engine has rejected it for lack of cache.
func (c *call) run(jobs []*job, step func() error) error {
	if c.dropped != nil {
		return c.dropped
	}
	if c.s.playsSGLang() {
		defer shareCachedTokens(jobs)
	}
	// pass waits until each of these states has ended, and fails if the client leaves or the engine
	// stops.
	if err := c.pass(&c.s.asleep, &c.s.updating, &c.s.paused); err != nil {
		return err
	}
	if err := c.waitDeferred(len(jobs)); err != nil {
		return err
	}
	c.labelJobs(jobs)
	unlessPaused := func() error {
		if err := c.pass(&c.s.updating, &c.s.paused); err != nil {
			return err
		}
		if c.s.cfg.LlamaCpp && slices.ContainsFunc(jobs, func(j *job) bool { return j.bad }) {
			return errContextExceeded
		}
		return step()
	}
	if c.leg != nil {
		return c.runLeg(jobs, unlessPaused)
	}
	return c.rank.driver.follow(c.r.Context(), jobs, unlessPaused)
}

// addSleepRoutes adds vLLM's sleep mode. A sleeping engine has dropped its cache, passes health
// checks, and holds new requests until it is woken.
func (s *Server) addSleepRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST /sleep", func(http.ResponseWriter, *http.Request) {
		if s.asleep.shut() {
			s.Inspect((*Engine).Clear)
		}
	})
	mux.HandleFunc("POST /wake_up", func(http.ResponseWriter, *http.Request) { s.asleep.open() })
	mux.HandleFunc("GET /is_sleeping", s.plain(func(*call) (any, error) {
		return map[string]bool{"is_sleeping": s.asleep.isShut()}, nil
	}))
}

// These headers let a test set properties of a request that a gateway cannot know. Numbers are
// clamped to the range from 0 to the model's context length.
const (
	// OwnerHeader is the Request.Owner of a chat, a completion or an embedding. It counts only if
	// ServerConfig.Owners has it.
	OwnerHeader = "X-Sim-Owner"
	// AnswerTokensHeader is the number of tokens after which a chat or a completion stops, unless
	// max_tokens is lower.
	AnswerTokensHeader = "X-Sim-Answer-Tokens"
	// PictureTokensHeader is how many tokens a chat's pictures add at the end of its prompt.
	PictureTokensHeader = "X-Sim-Picture-Tokens"
	// TokensPerWriteHeader is how many tokens of a stream are sent together after the first, which
	// saves CPU.
	TokensPerWriteHeader = "X-Sim-Tokens-Per-Write"
	// HiddenTokensHeader is how many tokens at the start of a streamed chat are reasoning, which
	// only the usage shows.
	HiddenTokensHeader = "X-Sim-Hidden-Tokens"
	// BufferedTokensHeader is how many tokens at the end of a streamed chat are a tool call, which
	// comes in one event.
	BufferedTokensHeader = "X-Sim-Buffered-Tokens"
	// HoldRoleHeader, with any value, sends a chat's role with its first visible token, as Ollama
	// does.
	HoldRoleHeader = "X-Sim-Hold-Role"
	// DeferredMillisHeader is how many milliseconds a request is deferred while others overtake it,
	// as when vLLM waits for a LoRA adapter or a grammar.
	DeferredMillisHeader = "X-Sim-Deferred-Millis"
)

// headerTokens returns the number in a header, or 0.
func (c *call) headerTokens(name string) int {
	text := c.r.Header.Get(name)
	if text == "" {
		return 0
	}
	n, _ := strconv.Atoi(text)
	return min(max(n, 0), c.s.cfg.MaxModelLen)
}

// labelJobs copies the headers that matter while the jobs run.
func (c *call) labelJobs(jobs []*job) {
	owner := c.r.Header.Get(OwnerHeader)
	if !slices.Contains(c.s.cfg.Owners, owner) {
		owner = ""
	}
	for _, j := range jobs {
		j.req.Owner = owner
		j.tokensPerWrite = c.headerTokens(TokensPerWriteHeader)
		j.silence = c.readSilence()
		j.sent = j.silence.hidden * tokenBytes
	}
}

// appendPicture appends n image tokens. The preceding text has the image's URL, so different images
// get different block hashes.
func (t tokens) appendPicture(n int) tokens {
	return t.appendText(strings.Repeat("<im>", n))
}
