package local

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
	"kvca/proxy/backend/health"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/router"
	"kvca/router/fleet"
)

// serveCommand sends a control request to all engines of its model, or of the fleet.
func (h *handler) serveCommand() (*intake.Reply, error) {
	if err := h.call.ReadFilteredBody(); err != nil {
		return nil, err
	}
	h.prompt = new(prompt.Prompt)
	if err := h.prompt.ReadCommand(h.call); err != nil {
		return nil, err
	}
	if h.call.Client.Endpoint.Command.ForgetsWeights {
		return h.forgetWeights(), nil
	}
	return h.broadcast(*h.call.Client.Endpoint.Command, h.prompt.Backends, h.missedEngines()...)
}

// forgetWeights lets the model's engines serve with whatever weights they have, until the next
// update.
func (h *handler) forgetWeights() *intake.Reply {
	news := h.call.Env.EngineState.Forget(h.inPool(h.prompt.Backends))
	control.JudgeAll(h.call.Env.Pool)
	h.publishNews(&news)
	status, report := control.Report([]control.Result{})
	report["message"] = "No weight update was recorded."
	if models := news.Models(); len(models) > 0 {
		report["message"] = "The engines of " + strings.Join(models, ", ") + " now serve with the weights that they have."
	}
	return h.replyReport(status, report)
}

// publishNews makes the other nodes check the engines' weights before the command gets its
// response. A node that misses the message asks within seconds.
func (h *handler) publishNews(news *control.News) {
	for _, part := range news.Parts() {
		h.service.notifyPeers(context.WithoutCancel(h.call.Client.Request.Context()), commandMessage{State: part})
	}
}

func (h *handler) inPool(targets []*fleet.Backend) (backends []*backend.Backend) {
	for _, facts := range targets {
		if b := h.call.Env.Pool.Of(facts); b != nil {
			backends = append(backends, b)
		}
	}
	return backends
}

// isLocal reports whether the caller leaves out the other nodes and their engines.
func (h *handler) isLocal() bool { return h.call.Client.Request.URL.Query().Get("local") == "true" }

// missedEngines returns a failure for each engine that a command may be meant for and does not
// reach.
func (h *handler) missedEngines() (missed []control.Result) {
	model, pool := h.prompt.Parsed.Model, h.call.Env.Pool
	if model != "" {
		missed = control.Unlisted(pool)
	}
	if h.call.Env.PeerBackends == nil || h.isLocal() {
		return missed
	}
	if bases := pool.BaseModels(); model == "" && h.call.Client.Endpoint.Command.NeedsModel && len(bases) == 1 {
		model = bases[0]
	}
	peers, complete := h.call.Env.PeerBackends()
	return append(missed, control.OnlyAtPeers(pool, model, peers, complete)...)
}

// broadcast responds with each engine's result, and with the results of the engines that it misses.
// Only operators learn which engine is which.
func (h *handler) broadcast(command control.Command, targets []*fleet.Backend, missed ...control.Result) (*intake.Reply, error) {
	c := &h.call.Client
	backends := h.inPool(targets)
	h.call.Caller.PrepareHeader(c)
	delete(c.Request.Header, "Accept-Encoding")
	results := h.sendAbort(h.readAbort(&command), func() []control.Result {
		results, news := control.Broadcast(c.Request.Context(), backends, &control.Request{
			Command: command, Method: c.Request.Method, Target: h.prompt.Target(), Header: c.Request.Header, Body: h.call.Body.Data,
			// Commands that any client may send, such as `ollama stop`, get no admin key.
			AsAdmin: c.Endpoint.Command != nil,
			State:   &h.call.Env.EngineState, Pool: h.call.Env.Pool, Model: h.prompt.Parsed.Model, IsLocal: h.isLocal(),
		})
		h.publishNews(&news)
		return results
	})
	if command.Effect == health.Resumes {
		h.awaitResumed(results)
	}
	h.call.Record.Attempts = len(backends)
	results = append(results, missed...)
	if len(results) == 0 {
		return nil, prompt.NoBackend(h.prompt.Backends)
	}
	if !intake.IsTrusted(c.Request) {
		control.Anonymize(results)
	}
	return h.replyReport(control.Report(results)), nil
}

func (h *handler) replyReport(status int, report map[string]any) *intake.Reply {
	// Ollama's clients need one line. The engines' parts are valid JSON.
	line, _ := json.Marshal(report)
	return h.call.Client.Reply(status, "application/json", append(line, '\n'))
}

const (
	// abortKeysPerMessage keeps an abort that goes to peers below 32 KiB.
	abortKeysPerMessage = 1024
	// maxAbortWait bounds a command's wait for the end of the requests that it has aborted.
	maxAbortWait = 30 * time.Second
)

// readAbort returns the requests that a command ends.
func (h *handler) readAbort(command *control.Command) (abort control.Abort) {
	if command.ReadAbort != nil {
		abort = command.ReadAbort(h.call.Client.Request.URL.Query(), h.call.Body.Data)
		abort.Model = h.prompt.Parsed.Model
	}
	return abort
}

// sendAbort calls send, which gives the engines a command, and ends the requests that it aborts on
// all nodes. Requests that wait in the gateway end before the engines get it, or the capacity that
// the engines free would let them in. Requests that run end afterwards, unless no engine has
// accepted the command. The results have a failure for each node that may still hold some.
func (h *handler) sendAbort(abort control.Abort, send func() []control.Result) []control.Result {
	if abort.IsZero() {
		return send()
	}
	h.service.addAbort(abort)
	silent := h.abortAtPeers(abort)
	results := send()
	if slices.ContainsFunc(results, func(r control.Result) bool { return r.Success }) {
		results = append(results, h.endRunning(silent)...)
	}
	if h.isLocal() || !h.mayHaveWaiters() {
		return results
	}
	for _, node := range silent {
		results = append(results, control.Result{
			Node: node, OfNode: true,
			Error: "another node has not confirmed the abort, so requests that are queued there may still start; ?local=true skips the other nodes",
		})
	}
	return results
}

// mayHaveWaiters reports whether requests may wait in some node of the cluster.
func (h *handler) mayHaveWaiters() bool {
	cfg, env := h.call.Config, h.call.Env
	if !env.Waiting.LimitsRoom() && cfg.SessionWait == router.AutoSessionWait {
		return slices.ContainsFunc(env.Pool.Models(), env.Router.MayHoldTurns)
	}
	return env.Waiting.LimitsRoom() || cfg.SessionWait != 0
}

// endRunning returns when no aborted request runs at an engine any longer, on any node but those in
// silent. After maxAbortWait it returns a failure for each node that has some. A client that leaves
// does not stop it.
func (h *handler) endRunning(silent []string) (missed []control.Result) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(h.call.Client.Request.Context()), maxAbortWait)
	defer cancel()
	var pending []string
	for first := true; (first || len(pending) > 0) && timing.Sleep(ctx, control.PollGap); first = false {
		pending = slices.DeleteFunc(h.service.notifyPeers(ctx, commandMessage{Poll: true}), func(node string) bool { return slices.Contains(silent, node) })
		if !h.call.Env.Enforcer.Poll(h.call.Env.Pool, h.call.Env.HasAborted) {
			pending = append(pending, h.call.Config.Node)
		}
	}
	for _, node := range pending {
		missed = append(missed, control.Result{Node: node, OfNode: true, Error: "some aborted requests of a node are still running; send the command again"})
	}
	return missed
}

// abortAtPeers returns the nodes that have not confirmed all of an abort, sorted by name.
func (h *handler) abortAtPeers(abort control.Abort) (silent []string) {
	rest := abort.Requests
	for first := true; first || len(rest) > 0; first = false {
		n := min(len(rest), abortKeysPerMessage)
		abort.Requests = rest[:n]
		rest = rest[n:]
		silent = append(silent, h.service.notifyPeers(h.call.Client.Request.Context(), commandMessage{Abort: abort})...)
	}
	slices.Sort(silent)
	return slices.Compact(silent)
}

func (s *Service) addAbort(abort control.Abort) {
	s.env.Enforcer.Begin()
	s.env.Aborts.Add(abort)
	s.env.Waiting.Wake()
	for _, b := range s.env.Pool.Backends() {
		b.AbortWaiting(s.env.HasAborted)
	}
}

const (
	// MaxResumeWait bounds a command's wait until all nodes find the engines that it has resumed in
	// service.
	MaxResumeWait = 2 * time.Second
	// maxResumedIDs keeps the message for that below 32 KiB. Further engines are not awaited.
	maxResumedIDs = 100
)

// commandMessage is what a node that forwards a command asks of its peers, as JSON. Only one field
// is set. Earlier versions read the Abort alone, and treat the other fields as an abort of nothing.
type commandMessage struct {
	control.Abort
	// Poll asks for a call of control.Enforcer.Poll.
	Poll bool `json:"poll,omitempty"`
	// Resumed asks whether the backends with these IDs are in service again.
	Resumed []string `json:"resumed,omitempty"`
	// State is a part of control.News.
	State json.RawMessage `json:"state,omitempty"`
}

// notifyPeers returns the nodes whose HandleAbort has not confirmed the message.
func (s *Service) notifyPeers(ctx context.Context, m commandMessage) (silent []string) {
	if s.env.AbortAtPeers == nil {
		return nil
	}
	message, _ := json.Marshal(m) // numbers and strings: can't fail
	return s.env.AbortAtPeers(ctx, message)
}

// HandleAbort handles a message from another node's Services.AbortAtPeers, and reports whether it
// took effect. It does not block.
func (s *Service) HandleAbort(message []byte) bool {
	var m commandMessage
	switch {
	case json.Unmarshal(message, &m) != nil:
		return false
	case m.Poll:
		return s.env.Enforcer.Poll(s.env.Pool, s.env.HasAborted)
	case len(m.Resumed) > 0:
		return s.checkResumed(m.Resumed)
	case len(m.State) > 0:
		s.env.EngineState.Import(m.State)
		control.JudgeAll(s.env.Pool)
		return true
	}
	s.addAbort(m.Abort)
	return true
}

// awaitResumed returns when all nodes find the engines that a command has resumed in service, or
// after MaxResumeWait. Otherwise a job's next requests would find its model down, and go to a
// fallback.
func (h *handler) awaitResumed(results []control.Result) {
	var ids []string
	for _, r := range results {
		if r.Success && len(ids) < maxResumedIDs {
			ids = append(ids, r.Backend)
		}
	}
	ctx, cancel := context.WithTimeout(h.call.Client.Request.Context(), MaxResumeWait)
	defer cancel()
	for len(ids) > 0 {
		here := h.service.checkResumed(ids)
		silent := h.service.notifyPeers(ctx, commandMessage{Resumed: ids})
		if here && len(silent) == 0 || !timing.Sleep(ctx, control.PollGap) {
			return
		}
	}
}

// checkResumed reports whether none of the backends is unhealthy, and triggers a check of those
// that are.
func (s *Service) checkResumed(ids []string) (resumed bool) {
	resumed = true
	for _, id := range ids {
		if b := s.env.Pool.Get(id); b != nil && b.Facts().Standing() == fleet.Unhealthy && !b.HasLostWeights() {
			b.SuspectPause()
			resumed = false
		}
	}
	return resumed
}
