package proxy

import (
	"encoding/json"

	"kvca/proxy/backend"
	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/control"
	"kvca/router"
	"kvca/state/cbr"
)

// serveCommand sends a control request to all engines of its model, or of the fleet.
func (x *admission) serveCommand() (*localReply, error) {
	if err := runStages(x.readBody, x.filterBody, x.routing.identifyCommand, x.checkLimits); err != nil {
		return nil, err
	}
	return x.broadcast(*x.client.endpoint.command, x.routing.backends)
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
	if err == nil {
		r.setModel(cbr.Request{Model: model}, 0)
	}
	return err
}

// broadcast answers with each engine's result. Only operators learn which engine is which.
func (x *admission) broadcast(command control.Command, targets []*router.Backend) (*localReply, error) {
	c := &x.client
	var backends []*backend.Backend
	for _, facts := range targets {
		if b := x.p.pool.Of(facts); b != nil {
			backends = append(backends, b)
		}
	}
	if len(backends) == 0 {
		return nil, noBackend(x.routing.backends)
	}
	x.caller.prepareHeader(c)
	delete(c.r.Header, "Accept-Encoding")
	results := control.Broadcast(c.r.Context(), backends, &control.Request{
		Command: command, Method: c.r.Method, Target: x.routing.target(), Header: c.r.Header, Body: x.body.data,
	})
	x.result.Attempts = len(results)
	if !isTrusted(c.r) {
		control.Anonymize(results)
	}
	status, report := control.Report(command, results)
	line, _ := json.Marshal(report) // one line, for Ollama's clients; the engines' parts are valid JSON
	return c.reply(status, "application/json", append(line, '\n')), nil
}
