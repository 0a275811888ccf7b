package proxy

import (
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/turn"
	"kvca/proxy/observe"
	"kvca/router"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// modelPrompt is a call as one model gets it: the model's name, the chain of the prompt, and the session. A request that falls
// back to another model gets a new value. Later stages only read it, and its names stay valid after it is closed.
type modelPrompt struct {
	call   *call
	parsed cbr.Request
	// parsedAt is when the call's first prompt was read. The request's age in the queue counts from then.
	parsedAt time.Time
	// request describes the prompt to the router. It has nothing of attempts, the queue or the KV index.
	request router.Request
	// backends served the model when the prompt was read; currentBackends reads them anew.
	backends []*router.Backend
	// hasher owns the chain. It is nil unless a JSON body was parsed, and once the prompt is closed.
	hasher *chain.Hasher
	// sideKey decides the conversation's side in a trial.
	sideKey turn.SideKey
	// prefixChange says where a dry run's prompt parts from its conversation's last turn, "" if it does not.
	prefixChange string

	models          modelResolver
	hasPermit       bool // the tenant's limits for this model have admitted the request
	hasTools        bool
	fingerprint     uint64 // see hashPrompt
	rewrittenTarget string // the path and query for backends, "" for the client's
}

// close returns the hasher to its pool. The chain is invalid afterwards, so no ticket may need it. A second call does nothing.
func (p *modelPrompt) close() {
	if p.hasher != nil {
		p.request.Chain, p.request.Marks = nil, nil
		hashers.Put(p.hasher)
		p.hasher = nil
	}
}

// currentBackends lists the backends that may serve the prompt at this moment: only the one with its stored response, or else
// those of its model, or all for a request without a model.
func (p *modelPrompt) currentBackends() []*router.Backend {
	pool, pin := p.models.pool, p.request.Pin
	switch {
	case pin != nil && pool.Of(pin) == nil:
		return nil // the backend was removed, and another may have its number
	case pin != nil:
		return []*router.Backend{pin}
	case p.request.Model == "":
		return pool.All()
	}
	list, _ := pool.Model(p.request.Model)
	return list
}

// target is the path and query for backends. It has the endpoint's own spelling, so that no server
// behind the gateway reads another path than the one that was checked.
func (p *modelPrompt) target() string {
	switch e, u := p.call.client.endpoint, p.call.client.r.URL; {
	case p.rewrittenTarget != "":
		return p.rewrittenTarget
	case e.hasResponseID:
		return u.RequestURI() // of plain names only
	case u.RawQuery == "":
		return e.path
	default:
		return e.path + "?" + u.RawQuery
	}
}

// origin is what a breaker needs to know of the request.
func (p *modelPrompt) origin() backend.Origin {
	return backend.Origin{Prompt: p.fingerprint, Client: p.call.clientName(), Model: p.parsed.Model, Conversation: p.sideKey.Hash}
}

// kind names the requests that engines treat like this one.
func (p *modelPrompt) kind() backend.RequestKind {
	q := &p.request
	return backend.RequestKind{Model: q.Model, Path: p.call.client.endpoint.path, Stream: !q.Unstreamed, Tools: p.hasTools, Media: q.Media}
}

// contextLength is that of the request's model at a backend, in tokens; 0 if unknown.
func (p *modelPrompt) contextLength(facts *router.Backend) int64 {
	if b := p.models.pool.Of(facts); b != nil {
		return b.ContextLength(p.request.Model)
	}
	return 0
}

// nameInRecord makes the call's record name this prompt's model and work.
func (p *modelPrompt) nameInRecord() {
	r := &p.call.record
	r.Model = p.parsed.Model
	r.Alias = ""
	if p.parsed.ClientModel != p.parsed.Model {
		r.Alias = p.parsed.ClientModel
	}
	r.work = p.request.Work
	r.background = p.parsed.Background
	r.conversation = p.sideKey.Hash
}

// recordHashes copies the prompt's hashes into the record, if observers want them.
func (p *modelPrompt) recordHashes() {
	q, e, wanted := &p.request, p.call.client.endpoint, p.call.env.WantsPrompt
	if wanted != nil && wanted() && e.computes && e.cbr != cbr.Other {
		p.call.record.Prompt = &observe.Prompt{
			Chain: slices.Clone(q.Chain), BlockSize: p.call.env.Router.BlockSize(), Bytes: q.Bytes, Marks: slices.Clone(q.Marks),
			FollowUp: q.Phase == cbr.FollowUp, Session: q.Session,
		}
	}
}
