package retry

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/kvtransfer"
	"kvca/proxy/backend/reported"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/waiting"
	"kvca/router/fleet"
	"kvca/router/query"
)

// The reasons for which a request skips a backend that it has not tried. /explain shows them.
var (
	excludedOutside    = query.Exclusion{Why: "out of the data plane's reach"}
	excludedLost       = query.Exclusion{Why: "may still be running the request"}
	excludedTooShort   = query.Exclusion{Why: "its context is too short"}
	excludedCutting    = query.Exclusion{Why: "may truncate the prompt to fit its context"}
	excludedWouldCut   = query.Exclusion{Why: "would truncate the prompt to fit its context"}
	excludedNoAdapter  = query.Exclusion{Why: "would ignore the adapter at this path"}
	excludedRefusing   = query.Exclusion{Why: "has rejected such a request"}
	excludedFailed     = query.Exclusion{Why: "has failed an earlier attempt of this request"}
	excludedNotRefuser = query.Exclusion{Why: "another backend is to get the request without the gateway's additions"}
	excludedNoFallback = query.Exclusion{Why: "no further fallback for the data plane"}
)

// Candidates are the backends that may take a prompt's next attempt. Routing, the queue, retries
// and /explain all choose among them, so a new reason to exclude a backend is one more filter in
// ReadFleet or ReadPreferred.
//
// Say a model has gpu-1, gpu-2 and gpu-3. The first attempt has failed on gpu-1, and the prompt is
// too long for gpu-2's context. ReadFleet excludes both, since they must not get the request.
// ReadPreferred also excludes a backend that is only a poor choice, such as one that has just
// rejected similar requests, but only while another is left. So gpu-3 gets the next attempt in any
// case.
type Candidates struct {
	// Request is the router's input: the prompt, and the exclusions as they were read last. The
	// holder may add a cache reservation, the KV index's result and the queue's constraints.
	Request query.Request
	// Backends are the backends of the prompt's model, the excluded ones among them.
	Backends []*fleet.Backend

	prompt *prompt.Prompt
	past   *History
}

// Open initializes the candidates with the backends that the prompt was read with, and no
// exclusions.
func (c *Candidates) Open(p *prompt.Prompt, past *History) {
	c.Request = p.Request
	c.Backends = p.Backends
	c.prompt = p
	c.past = past
}

// ReadFleet lists the model's backends again, since a wait or an attempt may outlast a rolling
// update. It excludes the backends that must not get the request, even if no other is left.
// notAsFallback are further such backends, for a data plane's list of fallbacks.
func (c *Candidates) ReadFleet(notAsFallback ...*fleet.Backend) {
	c.Backends = c.prompt.CurrentBackends()
	c.Request.Adapter = c.prompt.AdapterKey()
	c.Request.Excluded = nil
	c.exclude(notAsFallback, excludedNoFallback)
	c.applyHistory()
	c.excludeOutOfReach()
	c.excludeWithoutPath()
	c.excludeCutting()
	c.exclude(c.prompt.IgnoringAdapter(c.Backends), excludedNoAdapter)
	c.prompt.Call.Env.Waiting.ExcludeWithoutShare(&c.Request, c.Backends, c.hasOtherModel)
}

// ReadPreferred is ReadFleet for a routing decision. It also excludes the backends that should get
// the request only if no other backend can.
func (c *Candidates) ReadPreferred(notAsFallback ...*fleet.Backend) {
	c.ReadFleet(notAsFallback...)
	if c.prompt.Call.Env.Pool.MayCutPrompts() && c.Request.Work != query.WorkNone {
		c.applyContexts() // first, since the other reasons cost only time
	}
	c.excludeAvoided()
	c.excludeAsShort()
	c.keepAtRefuser()
	c.excludeRefusing()
	c.excludeFailed()
	// While groups of backends have shares of the conversations, a conversation stays with its
	// group, which is called its side.
	inheritsSide := c.prompt.Call.Env.Waiting.KeepOnSide(&c.Request, c.Backends, c.prompt.SideKey)
	if inheritsSide { // a later call can't tell, once the block map has the whole prompt
		c.prompt.Call.Record.InheritsSide = true
	}
}

func (c *Candidates) exclude(backends []*fleet.Backend, why query.Exclusion) {
	for _, b := range backends {
		c.Request.Exclude(b, why)
	}
}

// applyHistory tells the router what the failed attempts have shown. Only a lost backend stays
// excluded for another model: it gave no response, and may still work on the request.
//
// A last resort is a backend out of service, which the router tries if no other is left. From
// better to worse, it has an open circuit breaker (LastResortFailing), is down, or would hold the
// request without responding (LastResortHolding). Refuses rules out the given level and all worse
// ones.
func (c *Candidates) applyHistory() {
	q := &c.Request
	q.Tried = nil
	for i := range c.past.failures {
		f := &c.past.failures[i]
		if f.verdict == backendLost {
			c.exclude(f.tried, excludedLost)
		}
		if f.prompt != c.prompt {
			continue
		}
		c.exclude(f.tooShort, excludedTooShort)
		q.Tried = append(q.Tried, f.tried...)
		q.MaySplit = q.MaySplit && !f.endsSplitting
		switch f.verdict {
		case backendRefused: // an engine's rejection is better for the client than any last resort
			q.Rejects = fleet.LastResortFailing
		case backendLost: // an immediate error is better than a held request
			q.Rejects = cmp.Or(q.Rejects, fleet.LastResortHolding)
		case rankMissing, additionsRefused:
			q.AnyRank = true
		}
	}
}

func (c *Candidates) excludeOutOfReach() {
	outOfReach := c.prompt.Call.OutOfReach
	if outOfReach == nil {
		return
	}
	for _, b := range c.Backends {
		if outOfReach(b) {
			c.Request.Exclude(b, excludedOutside)
		}
	}
}

func (c *Candidates) excludeWithoutPath() {
	for _, b := range c.prompt.ResolverWithout(c.past.Barred()).WithoutPath(c.Backends) {
		c.Request.Exclude(b, c.avoidance(b, backend.Scope{Path: c.prompt.Call.Client.Endpoint.Path}))
	}
}

func (c *Candidates) excludeCutting() {
	if !c.prompt.Call.Env.Pool.MayCutPrompts() {
		return
	}
	for _, b := range c.Backends {
		if c.prompt.WouldCut(b) {
			c.Request.Exclude(b, excludedWouldCut)
		}
	}
}

// applyContexts excludes the backends that may truncate the prompt while another has a longer
// context, and tells the router which would load the model again. An unknown context counts as the
// longest. If the prompt clearly fits nowhere, the backends that truncate are treated alike.
func (c *Candidates) applyContexts() {
	contexts := make([]reported.Context, len(c.Backends))
	var longest int64
	c.Request.Reloads = make(map[*fleet.Backend]time.Duration)
	for i, b := range c.Backends {
		contexts[i] = c.prompt.ContextAt(b)
		if c.isEligible(b) {
			longest = max(longest, cmp.Or(contexts[i].Tokens, math.MaxInt64))
		}
		if contexts[i].Reloads {
			c.Request.Reloads[b] = time.Since(contexts[i].UsedAt)
		}
	}
	var cutting []*fleet.Backend
	for i, b := range c.Backends {
		if c.prompt.MayBeCut(contexts[i]) && (contexts[i].Tokens < longest || c.prompt.ClearlyExceeds(longest)) {
			cutting = append(cutting, b)
		}
	}
	c.exclude(c.replaceable(cutting...), excludedCutting)
}

// excludeAvoided excludes the backends that have just rejected similar requests.
func (c *Candidates) excludeAvoided() {
	pool := c.prompt.Call.Env.Pool
	if !pool.MayHaveAvoided() {
		return
	}
	credentials := c.prompt.Call.Client.CredentialScope()
	client := backend.Scope{Client: c.prompt.Call.ClientName()}
	longPrompts := backend.Scope{LongPrompts: c.Request.Model}
	kind, clientsKind := backend.Scope{Kind: c.prompt.Kind()}, backend.Scope{Kind: c.prompt.Kind(), Client: client.Client}
	model := backend.Scope{Model: c.Request.Model}
	avoided := pool.Avoided(credentials, client, kind, clientsKind, model)
	for _, b := range pool.Avoided(longPrompts) {
		if c.exceedsContext(b) {
			avoided = append(avoided, b)
		}
	}
	for _, b := range c.replaceable(avoided...) {
		c.Request.Exclude(b, c.avoidance(b, credentials, client, kind, clientsKind, model, longPrompts))
	}
}

// exceedsContext reports whether the prompt is clearly too long for b. The engine judges near
// cases.
func (c *Candidates) exceedsContext(b *fleet.Backend) bool {
	length := c.prompt.ContextLength(b)
	return c.prompt.WasRefusedAt(b) || length > 0 && len(c.Request.Chain) > 0 && c.Request.Bytes/prompt.MaxBytesPerToken > length
}

// excludeAsShort makes a prompt that was rejected for its length skip the backends that have
// rejected such a prompt before.
func (c *Candidates) excludeAsShort() {
	if len(c.past.TooShortFor(c.prompt)) == 0 {
		return
	}
	short := slices.DeleteFunc(slices.Clone(c.Backends), func(b *fleet.Backend) bool { return !c.isEligible(b) || !c.prompt.WasRefusedAt(b) })
	c.exclude(c.replaceable(short...), excludedTooShort)
}

// avoidance is the exclusion of a backend that one of the scopes avoids.
func (c *Candidates) avoidance(b *fleet.Backend, scopes ...backend.Scope) query.Exclusion {
	return query.Exclusion{Why: "avoided", Reason: c.prompt.Call.Env.Pool.AvoidReason(b, scopes...)}
}

// keepAtRefuser sends a request without the gateway's additions to the backend that has rejected it
// with them. Only that backend can show whether the additions were at fault.
func (c *Candidates) keepAtRefuser() {
	refuser, _ := c.past.AdditionsRefusedBy()
	if refuser == nil || c.past.failures[len(c.past.failures)-1].wasSplit || !slices.Contains(c.Backends, refuser.Facts()) || !c.isEligible(refuser.Facts()) {
		return
	}
	for _, b := range c.Backends {
		if b != refuser.Facts() {
			c.Request.Exclude(b, excludedNotRefuser)
		}
	}
}

// excludeRefusing makes a request that has moved on skip the backends that have rejected the last
// request of its kind. A request moves on when it leaves an engine after a rejection without a
// known cause. Requests of one kind have the same model and path, and are alike in streaming, tools
// and media.
func (c *Candidates) excludeRefusing() {
	if !c.past.HasMovedOn() {
		return
	}
	refusing := slices.DeleteFunc(slices.Clone(c.Backends), func(facts *fleet.Backend) bool {
		b := c.prompt.Call.Env.Pool.Of(facts)
		return b == nil || !b.Refusals.Refuses(c.prompt.Kind())
	})
	c.exclude(c.replaceable(refusing...), excludedRefusing)
}

// excludeFailed makes a client's retry of a request skip the backends that have failed its earlier
// tries.
func (c *Candidates) excludeFailed() {
	ids := c.past.trail.FailedBackends()
	if len(ids) == 0 {
		return
	}
	failed := slices.DeleteFunc(slices.Clone(c.Backends), func(b *fleet.Backend) bool { return !slices.Contains(ids, b.ID) || !c.isEligible(b) })
	c.exclude(c.replaceable(failed...), excludedFailed)
}

// replaceable returns the unwanted backends for which a wanted, eligible backend can stand in.
func (c *Candidates) replaceable(unwanted ...*fleet.Backend) (list []*fleet.Backend) {
	if len(unwanted) == 0 {
		return nil
	}
	others := slices.DeleteFunc(slices.Clone(c.Backends), func(b *fleet.Backend) bool {
		return !c.isEligible(b) || slices.Contains(unwanted, b)
	})
	for _, b := range unwanted {
		if slices.ContainsFunc(others, func(other *fleet.Backend) bool { return waiting.CanReplace(other, b) }) {
			list = append(list, b)
		}
	}
	return list
}

func (c *Candidates) isEligible(b *fleet.Backend) bool {
	return c.Request.Eligibility(b) == fleet.Eligible
}

func (c *Candidates) hasOtherModel() bool { return c.prompt.HasOtherModel(c.past.Barred()) }

// PrefersOtherModel reports whether another model can serve the request, while the prompt's model
// is down, keeps failing, or has no untried backend left.
func (c *Candidates) PrefersOtherModel() bool {
	return c.prompt.HasBetterModel(c.past.Barred()) || c.hasTriedAll() && c.hasOtherModel()
}

// hasTriedAll reports whether a retry has no eligible backend left in its model, or no pair where
// it needs one.
func (c *Candidates) hasTriedAll() bool {
	q := &c.Request
	if len(q.Tried) == 0 {
		return false
	}
	wasTried := func(b *fleet.Backend) bool { return slices.Contains(q.Tried, b) }
	return q.BestEligibility(c.Backends) != fleet.Eligible || !c.prompt.ResolverWithout(c.past.Barred()).CanServeWithout(c.prompt.Parsed.Model, wasTried)
}

// CheckSplitting finds out whether the router may disaggregate the prompt among the backends that
// were read last. The call's record gets the obstacle, if there is one.
func (c *Candidates) CheckSplitting() {
	c.Request.MaySplit, c.prompt.Call.Record.SplitObstacle = c.maySplit()
}

// maySplit reports whether the model has prefill engines, and their protocols can disaggregate the
// request. obstacle says what keeps the request from those engines. It is "" where the request is
// deliberately not disaggregated.
func (c *Candidates) maySplit() (ok bool, obstacle string) {
	p := c.prompt
	if !p.Call.Env.Pool.MayHaveRoles() {
		return false, ""
	}
	var vllm, sglang, returnsExperts bool
	for _, b := range c.Backends {
		role, transfer := b.Role()
		sglang = sglang || transfer.Required
		vllm = vllm || role == fleet.RolePrefill && !transfer.Required
		if role == fleet.RolePrefill && !returnsExperts {
			engine := p.Call.Env.Pool.Of(b)
			returnsExperts = engine != nil && engine.ReturnsExperts()
		}
	}
	path, body, cl := p.Call.Client.Endpoint.Path, p.Call.Body.Text, &p.Call.Caller
	switch {
	case !vllm && !sglang:
		return false, ""
	case cl.Trusted && (p.Hasher != nil && kvtransfer.HasFields(body) || bodyfilter.HasRoutingHeaders(p.Call.Client.Request.Header)):
		return false, "" // the client routes by itself
	case p.Call.OutOfReach != nil:
		return false, "the endpoint picker, whose proxy sends each request to one engine"
	case vllm && p.Parsed.Media: // each engine fetches the media, and may get different ones
		return false, "media in the prompt"
	case returnsExperts && kvtransfer.ShowsRoutedExperts(path, p.Parsed.Stream):
		return false, "the routed experts that the engines return"
	case vllm && (cl.Tenant == nil || len(c.past.Barred().Models) > 0) && kvtransfer.NamesResponse(path, body):
		// A push pairs its subrequests by this id, which is unique only if the gateway has just
		// generated it.
		return false, "the field request_id"
	}
	if vllm {
		obstacle = kvtransfer.VLLMObstacle(path, body)
	}
	if sglang && obstacle == "" {
		obstacle = kvtransfer.SGLangObstacle(path, body)
	}
	return obstacle == "" && p.Hasher != nil && p.Request.Pin == nil, obstacle
}
