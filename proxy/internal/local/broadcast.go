package local

import (
	"encoding/json"

	"kvca/proxy/backend"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/prompt"
	"kvca/router"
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
	return h.broadcast(*h.call.Client.Endpoint.Command, h.prompt.Backends, h.missedEngines()...)
}

// missedEngines returns a failure for each engine that a command may be meant for and does not reach.
func (h *handler) missedEngines() (missed []control.Result) {
	model, pool := h.prompt.Parsed.Model, h.call.Env.Pool
	if model != "" {
		missed = control.Unlisted(pool)
	}
	if h.call.Env.PeerBackends == nil || h.call.Client.Request.URL.Query().Get("local") == "true" {
		return missed
	}
	if bases := pool.BaseModels(); model == "" && h.call.Client.Endpoint.Command.NeedsModel && len(bases) == 1 {
		model = bases[0]
	}
	peers, complete := h.call.Env.PeerBackends()
	return append(missed, control.OnlyAtPeers(pool, model, peers, complete)...)
}

// broadcast answers with each engine's result, and with those of the engines that it misses. Only
// operators learn which engine is which.
func (h *handler) broadcast(command control.Command, targets []*router.Backend, missed ...control.Result) (*intake.Reply, error) {
	c := &h.call.Client
	var backends []*backend.Backend
	for _, facts := range targets {
		if b := h.call.Env.Pool.Of(facts); b != nil {
			backends = append(backends, b)
		}
	}
	h.call.Caller.PrepareHeader(c)
	delete(c.Request.Header, "Accept-Encoding")
	results := h.sendAbort(h.readAbort(&command), func() []control.Result {
		return control.Broadcast(c.Request.Context(), backends, &control.Request{
			Command: command, Method: c.Request.Method, Target: h.prompt.Target(), Header: c.Request.Header, Body: h.call.Body.Data,
			AsAdmin: c.Endpoint.Command != nil, // not for what every client may ask, such as `ollama stop`
			State:   &h.service.EngineState,
		})
	})
	if command.Effect == backend.Resumes {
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
	status, report := control.Report(results)
	line, _ := json.Marshal(report) // one line, for Ollama's clients; the engines' parts are valid JSON
	return c.Reply(status, "application/json", append(line, '\n')), nil
}
