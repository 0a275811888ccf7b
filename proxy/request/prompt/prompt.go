package prompt

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/stored"
	"kvca/proxy/request/waiting"
	"kvca/proxy/status/finding"
	"kvca/proxy/status/observe"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/ticket"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/session"
)

// Prompt is a call as one model gets it: the model's name, the chain of the prompt, and the
// session. A request that falls back to another model gets a new value. Later stages only read it,
// and its names stay valid after it is closed.
type Prompt struct {
	Call   *intake.Call
	Parsed cbr.Request
	// ParsedAt is when the call's first prompt was read. The request's age in the queue counts from
	// then.
	ParsedAt time.Time
	// Request describes the prompt to the router. It has nothing of attempts, the queue or the KV
	// index.
	Request query.Request
	// Backends served the model when the prompt was read; CurrentBackends reads them again.
	Backends []*fleet.Backend
	// Hasher owns the chain. It is nil unless a JSON body was parsed, and once the prompt is
	// closed.
	Hasher *chain.Hasher
	// SideKey decides the conversation's side in a canary rollout.
	SideKey waiting.SideKey
	// Audio is the duration of the request's recording by its file's header, or 0 if that is
	// unknown.
	Audio time.Duration
	// PrefixChange says where a dry run's prompt diverges from its conversation's last turn, "" if
	// it does not.
	PrefixChange string

	service         *Service
	models          ModelResolver
	least           lowerBound
	HasPermit       bool // the tenant's limits for this model admit the request
	IsOverLimit     bool // the request has to wait for those limits
	hasTools        bool
	modelIsAdapter  bool
	hasLoRAPath     bool   // the body names an adapter in lora_path
	fingerprint     uint64 // see hashPrompt
	rewrittenTarget string // the path and query for backends, "" for the client's
}

// Close returns the hasher to its pool. The chain is invalid afterwards, so no ticket may need it.
// A second call does nothing.
func (p *Prompt) Close() {
	if p.Hasher != nil {
		p.Request.Chain, p.Request.Marks = nil, nil
		hashers.Put(p.Hasher)
		p.Hasher = nil
	}
}

// CurrentBackends lists the backends that may serve the prompt at this moment: only the one with
// its stored response, or else the backends of its model, or all for a request without a model.
func (p *Prompt) CurrentBackends() []*fleet.Backend {
	pool, pin := p.models.pool, p.Request.Pin
	switch {
	case pin != nil && pool.Of(pin) == nil:
		return nil // the backend was removed, and another may have its number
	case pin != nil:
		return []*fleet.Backend{pin}
	case p.Request.Model == "":
		return pool.All()
	}
	list, _ := pool.Model(p.Request.Model)
	return list
}

// Target is the path and query for backends. It has the endpoint's own spelling, so that no server
// behind the gateway reads a path other than the one that was checked.
func (p *Prompt) Target() string {
	switch e, u := p.Call.Client.Endpoint, p.Call.Client.Request.URL; {
	case p.rewrittenTarget != "":
		return p.rewrittenTarget
	case e.HasResponseID:
		signed, _ := p.Call.Client.SignedResponsePath()
		// The path has only plain names.
		return strings.Replace(u.RequestURI(), signed, stored.Unsigned(signed), 1)
	case u.RawQuery == "":
		return e.Path
	default:
		return e.Path + "?" + u.RawQuery
	}
}

// NameAtBackend is the model's name in the request that backends get. It differs from Parsed.Model
// only if that is a prefix: see backend.IsPrefix.
func (p *Prompt) NameAtBackend() string { return p.models.nameAtBackend(p.Parsed.Model) }

// ConfirmModel follows a successful response. If the request was routed under a prefix, its model
// is known by its own name from now on, also in this request's record.
func (p *Prompt) ConfirmModel() {
	name, r := p.NameAtBackend(), &p.Call.Record
	if name == p.Parsed.Model || !p.models.pool.AddOnDemandModels(name) {
		return
	}
	r.Model = name
	if r.Alias == name {
		r.Alias = ""
	}
}

// Origin is what a circuit breaker needs to know of the request.
func (p *Prompt) Origin() backend.Origin {
	return backend.Origin{Prompt: p.fingerprint, Client: p.Call.ClientName(), Model: p.Parsed.Model, Conversation: p.SideKey.Hash}
}

// Kind identifies the requests that engines treat like this one.
func (p *Prompt) Kind() backend.RequestKind {
	q := &p.Request
	return backend.RequestKind{Model: q.Model, Path: p.Call.Client.Endpoint.Path, Stream: !q.Unstreamed, Tools: p.hasTools, Media: q.Media}
}

// IgnoringAdapter lists the backends that would respond from the base model, although the request
// specifies an adapter.
func (p *Prompt) IgnoringAdapter(backends []*fleet.Backend) (ignoring []*fleet.Backend) {
	pool, e := p.models.pool, p.Call.Client.Endpoint
	if !p.modelIsAdapter && !p.hasLoRAPath || !e.Computes || e.Custom {
		return nil
	}
	for _, facts := range backends {
		if b := pool.Of(facts); b != nil && b.Dialect().IgnoresAdapter(e.Path, p.modelIsAdapter, p.hasLoRAPath) {
			ignoring = append(ignoring, facts)
		}
	}
	return ignoring
}

// AdapterKey is the router's name for the request's adapter, 0 for a base model.
func (p *Prompt) AdapterKey() session.Key {
	if p.models.pool.Adapter(p.Request.Model) == "" {
		return 0
	}
	return session.AdapterKey(p.Request.Model)
}

// NameInRecord writes this prompt's model and work into the call's record.
func (p *Prompt) NameInRecord() {
	r := &p.Call.Record
	r.Model = p.Parsed.Model
	r.Alias = p.models.unknownName
	if p.Parsed.ClientModel != p.Parsed.Model {
		r.Alias = p.Parsed.ClientModel
	}
	r.Work = p.Request.Work
	r.Background = p.Parsed.Background
	r.Conversation = p.SideKey.Hash
}

// RecordHashes copies the prompt's hashes into the record, if observers want them.
func (p *Prompt) RecordHashes() {
	q, e, wanted := &p.Request, p.Call.Client.Endpoint, p.Call.Env.WantsPrompt
	if wanted != nil && wanted() && e.Computes && e.CBR != cbr.Other {
		p.Call.Record.Prompt = &observe.Prompt{
			Chain: slices.Clone(q.Chain), BlockSize: p.Call.Env.Router.BlockSize(), Bytes: q.Bytes,
			FollowUp: q.Phase == cbr.FollowUp, Session: q.Session,
		}
		if p.Hasher != nil {
			p.Call.Record.Prompt.Marks = slices.Clone(p.Hasher.Ends())
		}
	}
}

// NoteRewrite counts what the engine's chat template has cost the prompt, unless the client has
// changed the prefix itself.
func (p *Prompt) NoteRewrite(r ticket.Rewrite) {
	if r.LostTokens > 0 && p.Call.Record.LostTokens == 0 {
		p.service.PrefixChanges.add(p, finding.PrefixChange{Cause: r.Cause, Where: rewrittenParts[r.Cause], LostTokens: r.LostTokens})
	}
}

// ErrAborted ends a request that a command has aborted. It has a status that the vendors' clients
// do not repeat.
var ErrAborted = &apierror.Error{
	Status: http.StatusGone, Code: "request_aborted",
	Message: "A control request, such as /abort_request, has aborted this request.",
}

// AbortTarget returns the model and the ids by which an abort command may identify the request.
func (p *Prompt) AbortTarget() upstream.AbortTarget {
	ids := [...]string{p.Call.Client.ID, p.Parsed.RequestID, p.Parsed.RID, p.Call.ClientRID(p.Parsed.RID)}
	return upstream.AbortTarget{Arrival: p.Call.Aborts.Seen, Model: p.Request.Model, IDs: ids}
}

// IsAborted reports whether an abort has ended the request since it arrived. Waiters call it, and
// so does each routing, so that no retry starts what an engine has aborted.
func (p *Prompt) IsAborted() bool {
	s, last := &p.Call.Aborts, p.Call.Env.Aborts.Last()
	if s.Aborted || last == s.Seen || p.Request.Work == query.WorkNone {
		return s.Aborted
	}
	s.Aborted = p.Call.Env.HasAborted(new(p.AbortTarget()))
	if !s.Aborted {
		s.Seen = last
	}
	return s.Aborted
}
