package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync/atomic"
	"time"
)

// StopWay is a way in which an engine's processes end.
type StopWay string

// The ways in which Server.Stop ends an engine, as vLLM 0.32 was seen to end.
const (
	// Terminate is SIGTERM. The engine aborts its requests, which end cleanly with the text
	// generated so far. /health returns 200 for another 150 ms. In that time a new request gets
	// 500, or hangs if its prompt is token ids.
	//
	// A real vLLM often kills its core before the aborts are out, and then all its requests hang.
	// To simulate that, use TerminateGracefully with a ShutdownTimeout of a millisecond.
	Terminate StopWay = "terminate"
	// TerminateGracefully is SIGTERM with --shutdown-timeout. The engine continues its current
	// requests and passes /health. A new request gets 500, or is aborted before any output if its
	// prompt is token ids. Requests that outlast the timeout hang.
	TerminateGracefully StopWay = "terminate-gracefully"
	// KillCore is SIGKILL of the engine core. The API server notices after 150 ms, and ends every
	// request with an internal error.
	KillCore StopWay = "kill-core"
	// KillAll is SIGKILL of all processes. Every connection breaks.
	KillAll StopWay = "kill-all"
)

// StopWays lists all ways, for tests that draw one.
func StopWays() []StopWay { return []StopWay{Terminate, TerminateGracefully, KillCore, KillAll} }

// StopConfig configures how an engine stops. Its durations are real time: ServerConfig.Speedup does
// not shorten them.
type StopConfig struct {
	// Way is one of StopWays. Any other value means KillAll, which is also always used if the
	// server imitates SGLang.
	Way StopWay
	// ShutdownTimeout is how long TerminateGracefully lets requests go on; 5 s by default.
	ShutdownTimeout time.Duration
	// KillAfter is when a supervisor kills what is left, counted from the signal; 30 s by default,
	// as in Kubernetes. Until then a request that hangs keeps its connection.
	KillAfter time.Duration
}

const (
	noticeDelay    = 150 * time.Millisecond // from the core's end until the API server knows of it
	portCloseDelay = 50 * time.Millisecond  // from then until the port is closed
	idlePoll       = 10 * time.Millisecond  // between two checks whether the last request has ended
)

// Stop ends the engine in one of vLLM's ways. door is the HTTP server that serves s. Stop closes
// its port when vLLM would, and open connections last until their requests end.
//
// Stop returns when the engine's process would have ended: with its last connection, after
// KillAfter, or when ctx ends or Close is called. Both s and door are closed then. To simulate a
// restart, use a new Server and a new HTTP server.
func (s *Server) Stop(ctx context.Context, door *http.Server, cfg StopConfig) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(cfg.KillAfter, 30*time.Second))
	defer cancel()
	if !s.playsSGLang() && s.stopCore(ctx, cfg) {
		_ = door.Shutdown(ctx) // after an error, Close below ends the remaining connections
	}
	_ = door.Close()
	s.Close()
}

// stopCore simulates the shutdown until the port is to be closed. It reports whether the API server
// has outlived the core.
func (s *Server) stopCore(ctx context.Context, cfg StopConfig) bool {
	switch cfg.Way {
	case Terminate:
		s.terminating.Store(true)
		s.setCore(coreDraining)
		s.openGates()
		s.abortAll()
		s.sleep(ctx, tick) // for the requests that the gates have held
		s.setCore(coreSilent)
		s.sleep(ctx, noticeDelay-tick)
		s.coreLost.Store(true)
		s.sleep(ctx, portCloseDelay)
	case TerminateGracefully:
		s.terminating.Store(true)
		s.setCore(coreDraining)
		s.awaitIdle(ctx, cmp.Or(cfg.ShutdownTimeout, 5*time.Second))
		s.setCore(coreSilent)
		s.sleep(ctx, portCloseDelay)
	case KillCore:
		s.setCore(coreSilent)
		s.sleep(ctx, noticeDelay)
		s.coreLost.Store(true)
		s.setCore(coreFailed)
		s.openGates()
		s.sleep(ctx, portCloseDelay)
	default:
		return false
	}
	return true
}

func (s *Server) setCore(state coreState) {
	for _, r := range s.ranks {
		r.driver.setCore(state)
	}
}

// openGates releases the requests that a pause, a sleep or a weight update has blocked, so that the
// shutdown reaches them too.
func (s *Server) openGates() {
	s.asleep.open()
	s.paused.open()
	s.updating.open()
}

// awaitIdle waits at most limit until the engine has no request.
func (s *Server) awaitIdle(ctx context.Context, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for s.Live() > 0 {
		if !s.sleep(ctx, idlePoll) {
			return
		}
	}
}

// sleep reports whether d has passed before ctx ended or the server was closed.
func (s *Server) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
	case <-s.driver.stopped:
	}
	return false
}

// coreState is the stage of the engine core's shutdown.
type coreState int

const (
	coreServing  coreState = iota
	coreDraining           // continues its current requests, and aborts new ones
	coreSilent             // has ended, and its requests hang
	coreFailed             // has ended, and its requests get errCoreLost
)

// setCore applies a state to the requests in the engine and to those that come later.
func (d *driver) setCore(state coreState) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.advance()
	d.core = state
	if state == coreDraining {
		return
	}
	for id, t := range d.tickets {
		d.engine.Cancel(id)
		if state == coreFailed {
			t.notify()
		}
	}
}

// reject handles a new request while the core is not serving. The caller holds mu.
func (d *driver) reject(id uint64) {
	t := d.tickets[id]
	switch d.core {
	case coreDraining:
		t.abort()
		delete(d.tickets, id)
	case coreFailed:
		t.notify()
	}
}

func (d *driver) hasCoreFailed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.core == coreFailed
}

// These are the errors of a stopping vLLM, with its exact messages.
var (
	// errNoTokenizer follows SIGTERM, which ends the tokenizer's threads before all else.
	errNoTokenizer = internalError("cannot schedule new futures after shutdown")
	errCoreLost    = internalError("EngineCore encountered an issue. See stack trace (above) for the root cause.")
)

// coreLostInMessages is how errCoreLost ends a stream of Anthropic's Messages API: vLLM fails to
// read its own error as a chunk of a chat.
const coreLostInMessages = `{"type":"error","error":{"type":"internal_error","message":` +
	`"2 validation errors for ChatCompletionStreamResponse\nmodel\n  Field required\nchoices\n  Field required"}}`

// corePaths are the paths that the API server serves by calling the core.
var corePaths = []string{
	"/pause", "/resume", "/is_paused", "/sleep", "/wake_up", "/is_sleeping", "/reset_prefix_cache", "/update_weights",
}

func internalError(message string) *apiError {
	const kind = "InternalServerError"
	return &apiError{Status: http.StatusInternalServerError, Kind: kind, AnthropicKind: kind, Message: message}
}

// refuseCoreCall rejects a request for one of corePaths if the core is stopping or lost. It reports
// whether it did.
func (s *Server) refuseCoreCall(w http.ResponseWriter, r *http.Request) bool {
	stopping := s.terminating.Load() || s.coreLost.Load()
	if !stopping || !slices.Contains(corePaths, r.URL.Path) {
		return false
	}
	(&call{w: w}).writeJSON(http.StatusInternalServerError, []byte(`{"error":"Server shutting down"}`))
	return true
}

// checkStopping returns the error with which a stopping engine rejects the call before it reads the
// prompt.
func (c *call) checkStopping() error {
	switch {
	case c.s.coreLost.Load():
		return errCoreLost
	case c.s.terminating.Load() && c.r.URL.Path != "/v1/completions": // a completion may consist of token IDs
		return errNoTokenizer
	}
	return nil
}

// failForLostCore ends a stream as vLLM does when its core has died.
func (st *stream) failForLostCore() error {
	switch {
	case st.c.r.URL.Path == responsesPath:
		return errBroken
	case st.c.anthropic:
		st.event("error", coreLostInMessages)
	default:
		st.event("", string(errCoreLost.body(false)))
		st.event("", "[DONE]")
	}
	if err := st.flush(); err != nil {
		return err
	}
	return errEnded
}

// gate blocks requests while it is shut. The zero value is open.
type gate struct {
	opened atomic.Pointer[chan struct{}] // closed on opening; nil while it is open
}

// shut shuts the gate, and reports whether it was open.
func (g *gate) shut() bool { return g.opened.CompareAndSwap(nil, new(make(chan struct{}))) }

func (g *gate) open() {
	if opened := g.opened.Swap(nil); opened != nil {
		close(*opened)
	}
}

func (g *gate) isShut() bool { return g.opened.Load() != nil }

// pass waits until the gates are open, the client leaves or the engine stops.
func (c *call) pass(gates ...*gate) error {
	for _, g := range gates {
		opened := g.opened.Load()
		if opened == nil {
			continue
		}
		select {
		case <-*opened:
		case <-c.r.Context().Done():
			return errClientGone
		case <-c.s.driver.stopped:
			return errStopped
		}
	}
	return nil
}

// addPauseRoutes adds vLLM's pause with mode=keep, and its weight update. Both block new requests
// and the output of running ones, and an update also blocks the response to /is_paused. Unlike
// vLLM, the engine continues to compute the responses that it has begun.
func (s *Server) addPauseRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST /pause", s.plain(func(c *call) (any, error) {
		if mode := c.r.URL.Query().Get("mode"); mode != "keep" {
			return nil, badRequest("mode", `mode %q is not simulated: want "keep"`, mode)
		}
		s.paused.shut()
		return map[string]string{"status": "paused"}, nil
	}))
	mux.HandleFunc("POST /resume", s.plain(func(*call) (any, error) {
		s.paused.open()
		return map[string]string{"status": "resumed"}, nil
	}))
	mux.HandleFunc("GET /is_paused", s.plain(func(c *call) (any, error) {
		err := c.pass(&s.updating)
		return map[string]bool{"is_paused": s.paused.isShut()}, err
	}))
	mux.HandleFunc("POST /update_weights", s.plain((*call).updateWeights))
}

// updateWeights takes as long as update_info.sim_delay_ms says, whether its client waits or not.
func (c *call) updateWeights() (any, error) {
	var body struct {
		Info struct {
			DelayMS int `json:"sim_delay_ms"`
		} `json:"update_info"`
	}
	if err := c.decode(&body); err != nil {
		return nil, err
	}
	if !c.s.updating.shut() {
		return nil, badRequest("update_info", "another update is in progress: wait for its response")
	}
	defer c.s.updating.open()
	select {
	case <-time.After(time.Duration(body.Info.DelayMS) * time.Millisecond):
		return map[string]string{"message": "Weights updated"}, nil
	case <-c.s.driver.stopped:
		return nil, errStopped
	}
}

const finishAbort = "abort"

// abort serves SGLang's POST /abort_request and vLLM's two paths for aborts. Requests end with what
// they have so far, and the finish reason "abort". Without ids vLLM aborts all, except at the token
// API. For SGLang, only abort_all is simulated.
func (c *call) abort() (any, error) {
	var command struct {
		All bool            `json:"abort_all"`
		IDs json.RawMessage `json:"request_ids"`
	}
	if err := c.decode(&command); err != nil {
		return nil, err
	}
	names := make([]string, 1)
	if json.Unmarshal(command.IDs, &names[0]) != nil {
		_ = json.Unmarshal(command.IDs, &names) // any other type selects no request
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == "" })
	switch {
	case c.s.playsSGLang() && !command.All:
		return nil, badRequest("", "an abort of single requests is not simulated: abort all")
	case len(names) == 0 && c.r.URL.Path != tokenAbortPath:
		c.s.abortAll()
	default:
		c.s.abort(func(t *ticket) bool { return slices.Contains(names, t.name) })
	}
	return struct{}{}, nil
}

func (s *Server) abortAll() { s.abort(func(*ticket) bool { return true }) }

func (s *Server) abort(matches func(*ticket) bool) {
	for _, r := range s.ranks {
		r.driver.abort(matches)
	}
}

// abort ends the matching requests that wait or run.
func (d *driver) abort(matches func(*ticket) bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.advance()
	for id, t := range d.tickets {
		if matches(t) {
			d.engine.Cancel(id)
			t.abort()
			delete(d.tickets, id)
		}
	}
	d.poke()
}

func (t *ticket) abort() {
	t.aborted = true
	t.done = true
	t.notify()
}

// hidesAbort reports whether a stream ends without mentioning that the job was aborted. vLLM's
// streams do if the job has no token yet.
func (s *Server) hidesAbort(j *job) bool {
	return j.finish == finishAbort && j.produced == 0 && !s.playsSGLang()
}

// endAsAborted truncates the response to the tokens that were generated.
func (j *job) endAsAborted() {
	end := 0
	if j.produced > 0 {
		end = min(len(j.text), j.lead+(j.produced-1)*tokenBytes)
	}
	j.text = j.text[:end]
	j.answer = message{Role: "assistant", Content: j.text}
	j.length = j.produced
	j.finish = finishAbort
}
