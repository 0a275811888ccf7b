package proxy

import (
	"encoding/json"

	"kvca/proxy/backend"
	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/control"
	"kvca/router"
	"kvca/state/cbr"
)

// PeerBackend is an engine that another node of the cluster routes to.
type PeerBackend = control.PeerBackend

// EngineResult is one engine's entry in the answer to a control request.
type EngineResult = control.Result

// serveCommand sends a control request to all engines of its model, or of the fleet.
func (x *admission) serveCommand() (*localReply, error) {
	if err := runStages(x.readBody, x.filterBody, x.routing.identifyCommand, x.checkLimits); err != nil {
		return nil, err
	}
	return x.broadcast(*x.client.endpoint.command, x.routing.backends, x.missedEngines()...)
}

// missedEngines returns a failure for each engine that a command may be meant for and does not reach.
func (x *admission) missedEngines() (missed []EngineResult) {
	model, pool := x.routing.parsed.Model, x.p.pool
	if model != "" {
		missed = control.Unlisted(pool)
	}
	if x.p.services.PeerBackends == nil || x.client.r.URL.Query().Get("local") == "true" {
		return missed
	}
	if bases := pool.BaseModels(); model == "" && x.client.endpoint.command.NeedsModel && len(bases) == 1 {
		model = bases[0]
	}
	peers, complete := x.p.services.PeerBackends()
	return append(missed, control.OnlyAtPeers(pool, model, peers, complete)...)
}

// identifyCommand finds the model in the query or the body. A command without one is for all engines,
// unless that could harm another model or the tenant may use only some.
func (r *routing) identifyCommand() error {
	m, e := &r.models, r.client.endpoint
	if err := m.checkModelFields(e, r.body.data); err != nil {
		return err
	}
	name := r.client.r.URL.Query().Get("model")
	if inBody, _ := bodyfilter.Find(r.body.data, "model"); len(inBody) > 0 { // engines judge a malformed body
		_ = json.Unmarshal(inBody[len(inBody)-1], &name)
	}
	if name == "" && !m.caller.hasModelList() && (!e.command.NeedsModel || len(m.pool.BaseModels()) <= 1) {
		r.backends = m.pool.All()
		return nil
	}
	m.noFallback = true
	model, _, err := m.resolveModel(name)
	if err != nil {
		return err
	}
	r.setModel(cbr.Request{Model: model}, 0)
	return m.checkAdapterCommand(e.command, model, r.body.data)
}

// broadcast answers with each engine's result, and with those of the engines that it misses. Only
// operators learn which engine is which.
func (x *admission) broadcast(command control.Command, targets []*router.Backend, missed ...EngineResult) (*localReply, error) {
	c := &x.client
	var backends []*backend.Backend
	for _, facts := range targets {
		if b := x.p.pool.Of(facts); b != nil {
			backends = append(backends, b)
		}
	}
	x.caller.prepareHeader(c)
	delete(c.r.Header, "Accept-Encoding")
	results := x.sendAbort(x.readAbort(&command), func() []EngineResult {
		return control.Broadcast(c.r.Context(), backends, &control.Request{
			Command: command, Method: c.r.Method, Target: x.routing.target(), Header: c.r.Header, Body: x.body.data,
			AsAdmin: c.endpoint.command != nil, // not for what every client may ask, such as `ollama stop`
			State:   &x.p.engineState,
		})
	})
	if command.Effect == backend.Resumes {
		x.awaitResumed(results)
	}
	x.result.Attempts = len(backends)
	results = append(results, missed...)
	if len(results) == 0 {
		return nil, noBackend(x.routing.backends)
	}
	if !isTrusted(c.r) {
		control.Anonymize(results)
	}
	status, report := control.Report(results)
	line, _ := json.Marshal(report) // one line, for Ollama's clients; the engines' parts are valid JSON
	return c.reply(status, "application/json", append(line, '\n')), nil
}
