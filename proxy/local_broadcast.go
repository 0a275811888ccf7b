package proxy

import (
	"encoding/json"

	"kvca/proxy/backend"
	"kvca/proxy/internal/control"
	"kvca/router"
)

// serveCommand sends a control request to all engines of its model, or of the fleet.
func (h *localHandler) serveCommand() (*localReply, error) {
	if err := h.call.readFilteredBody(); err != nil {
		return nil, err
	}
	h.prompt = new(modelPrompt)
	if err := h.prompt.readCommand(h.call); err != nil {
		return nil, err
	}
	return h.broadcast(*h.call.client.endpoint.command, h.prompt.backends, h.missedEngines()...)
}

// missedEngines returns a failure for each engine that a command may be meant for and does not reach.
func (h *localHandler) missedEngines() (missed []control.Result) {
	model, pool := h.prompt.parsed.Model, h.call.env.Pool
	if model != "" {
		missed = control.Unlisted(pool)
	}
	if h.call.env.PeerBackends == nil || h.call.client.r.URL.Query().Get("local") == "true" {
		return missed
	}
	if bases := pool.BaseModels(); model == "" && h.call.client.endpoint.command.NeedsModel && len(bases) == 1 {
		model = bases[0]
	}
	peers, complete := h.call.env.PeerBackends()
	return append(missed, control.OnlyAtPeers(pool, model, peers, complete)...)
}

// broadcast answers with each engine's result, and with those of the engines that it misses. Only
// operators learn which engine is which.
func (h *localHandler) broadcast(command control.Command, targets []*router.Backend, missed ...control.Result) (*localReply, error) {
	c := &h.call.client
	var backends []*backend.Backend
	for _, facts := range targets {
		if b := h.call.env.Pool.Of(facts); b != nil {
			backends = append(backends, b)
		}
	}
	h.call.caller.prepareHeader(c)
	delete(c.r.Header, "Accept-Encoding")
	results := h.sendAbort(h.readAbort(&command), func() []control.Result {
		return control.Broadcast(c.r.Context(), backends, &control.Request{
			Command: command, Method: c.r.Method, Target: h.prompt.target(), Header: c.r.Header, Body: h.call.body.data,
			AsAdmin: c.endpoint.command != nil, // not for what every client may ask, such as `ollama stop`
			State:   &h.service.engineState,
		})
	})
	if command.Effect == backend.Resumes {
		h.awaitResumed(results)
	}
	h.call.record.Attempts = len(backends)
	results = append(results, missed...)
	if len(results) == 0 {
		return nil, noBackend(h.prompt.backends)
	}
	if !isTrusted(c.r) {
		control.Anonymize(results)
	}
	status, report := control.Report(results)
	line, _ := json.Marshal(report) // one line, for Ollama's clients; the engines' parts are valid JSON
	return c.reply(status, "application/json", append(line, '\n')), nil
}
