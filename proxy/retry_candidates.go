package proxy

import (
	"cmp"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/internal/turn"
	"kvca/router"
)

// The reasons for which a request passes over a backend that it has not tried. /explain shows them.
var (
	excludedOutside    = router.Exclusion{Why: "out of the data plane's reach"}
	excludedLost       = router.Exclusion{Why: "may still work on the request"}
	excludedTooShort   = router.Exclusion{Why: "its context is too short"}
	excludedRefusing   = router.Exclusion{Why: "has refused such a request"}
	excludedNotRefuser = router.Exclusion{Why: "another backend is to get the request without the gateway's additions"}
	excludedReserved   = router.Exclusion{Why: "its free slots are reserved for other tenants"}
	excludedNoFallback = router.Exclusion{Why: "no further fallback for the data plane"}
)

// maxBytesPerToken is more bytes of CBR than a token of ordinary text has.
const maxBytesPerToken = 6

// candidates are the backends that may take a prompt's next attempt. Routing, the queue, retries and /explain all choose
// among them, so a new reason to exclude a backend is one more filter in readFleet or readPreferred.
type candidates struct {
	// request is the router's input: the prompt, and the exclusions as they were read last. The holder may add a
	// place, the KV index's answer and the queue's terms.
	request router.Request
	// backends are those of the prompt's model, the excluded ones among them.
	backends []*router.Backend

	prompt *modelPrompt
	past   *history
}

// open begins with the backends that the prompt was read with, and no exclusions.
func (c *candidates) open(p *modelPrompt, past *history) {
	c.request = p.request
	c.backends = p.backends
	c.prompt = p
	c.past = past
}

// readFleet lists the model's backends anew, since a wait or an attempt may outlast a rolling update. It excludes the
// backends that must not get the request, even if no other is left. notAsFallback are further such backends, for a
// data plane's list of fallbacks.
func (c *candidates) readFleet(notAsFallback ...*router.Backend) {
	c.backends = c.prompt.currentBackends()
	c.request.Adapter = c.prompt.adapterKey()
	c.request.Excluded = nil
	c.exclude(notAsFallback, excludedNoFallback)
	c.applyHistory()
	c.excludeOutOfReach()
	c.excludeWithoutPath()
	c.prompt.call.env.turns.ExcludeWithoutShare(&c.request, c.backends, c.hasOtherModel)
}

// readPreferred is readFleet for a routing decision. It also excludes the backends that should get the request only if no
// other backend can.
func (c *candidates) readPreferred(notAsFallback ...*router.Backend) {
	c.readFleet(notAsFallback...)
	c.excludeAvoided()
	c.keepAtRefuser()
	c.excludeRefusing()
	c.prompt.call.env.turns.KeepOnSide(&c.request, c.backends, c.prompt.sideKey)
}

func (c *candidates) exclude(backends []*router.Backend, why router.Exclusion) {
	for _, b := range backends {
		c.request.Exclude(b, why)
	}
}

// applyHistory tells the router what the failed attempts have shown. Only a lost backend stays excluded for another model.
func (c *candidates) applyHistory() {
	q := &c.request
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
		case backendRefused: // an engine's refusal is better for the client than any last resort
			q.Rejects = router.LastResortFailing
		case backendLost: // an error at once is better than an engine that holds requests
			q.Rejects = cmp.Or(q.Rejects, router.LastResortHolding)
		case rankMissing, additionsRefused:
			q.AnyRank = true
		}
	}
}

func (c *candidates) excludeOutOfReach() {
	outOfReach := c.prompt.call.outOfReach
	if outOfReach == nil {
		return
	}
	for _, b := range c.backends {
		if outOfReach(b) {
			c.request.Exclude(b, excludedOutside)
		}
	}
}

func (c *candidates) excludeWithoutPath() {
	for _, b := range c.prompt.resolverWithout(c.past.barred()).withoutPath(c.backends) {
		c.request.Exclude(b, c.avoidance(b, backend.Scope{Path: c.prompt.call.client.endpoint.path}))
	}
}

// excludeAvoided excludes the backends that have just refused similar requests.
func (c *candidates) excludeAvoided() {
	pool := c.prompt.call.env.Pool
	if !pool.MayHaveAvoided() {
		return
	}
	credentials := c.prompt.call.client.credentialScope()
	client := backend.Scope{Client: c.prompt.call.clientName()}
	longPrompts := backend.Scope{LongPrompts: c.request.Model}
	kind, clientsKind := backend.Scope{Kind: c.prompt.kind()}, backend.Scope{Kind: c.prompt.kind(), Client: client.Client}
	avoided := pool.Avoided(credentials, client, kind, clientsKind)
	for _, b := range pool.Avoided(longPrompts) {
		if c.exceedsContext(b) {
			avoided = append(avoided, b)
		}
	}
	for _, b := range c.replaceable(avoided...) {
		c.request.Exclude(b, c.avoidance(b, credentials, client, kind, clientsKind, longPrompts))
	}
}

// exceedsContext reports whether the prompt is clearly too long for b. The engine judges near cases.
func (c *candidates) exceedsContext(b *router.Backend) bool {
	length := c.prompt.contextLength(b)
	return len(c.request.Chain) > 0 && length > 0 && c.request.Bytes/maxBytesPerToken > length
}

// avoidance is the exclusion of a backend that one of the scopes avoids.
func (c *candidates) avoidance(b *router.Backend, scopes ...backend.Scope) router.Exclusion {
	return router.Exclusion{Why: "avoided", Reason: c.prompt.call.env.Pool.AvoidReason(b, scopes...)}
}

// keepAtRefuser sends a bare request to the backend that has refused it with the gateway's additions. Only that backend can
// show whether the additions were at fault.
func (c *candidates) keepAtRefuser() {
	refuser, _ := c.past.additionsRefusedBy()
	if refuser == nil || c.past.failures[len(c.past.failures)-1].wasSplit || !slices.Contains(c.backends, refuser.Facts()) || !c.isEligible(refuser.Facts()) {
		return
	}
	for _, b := range c.backends {
		if b != refuser.Facts() {
			c.request.Exclude(b, excludedNotRefuser)
		}
	}
}

// excludeRefusing lets a request that has moved on pass over the backends that have refused the last request of its kind.
func (c *candidates) excludeRefusing() {
	if !c.past.hasMovedOn() {
		return
	}
	refusing := slices.DeleteFunc(slices.Clone(c.backends), func(facts *router.Backend) bool {
		b := c.prompt.call.env.Pool.Of(facts)
		return b == nil || !b.Refuses(c.prompt.kind())
	})
	c.exclude(c.replaceable(refusing...), excludedRefusing)
}

// excludeReserved excludes the backends whose free slots are reserved, if the request has another backend. A backend that
// looks full still counts, since this node's view may be stale and the backend's owner decides.
func (c *candidates) excludeReserved(reserved []*router.Backend) {
	isOther := func(b *router.Backend) bool { return !slices.Contains(reserved, b) }
	if len(reserved) > 0 && slices.ContainsFunc(c.prompt.call.env.Router.Choices(&c.request, c.backends), isOther) {
		c.exclude(reserved, excludedReserved)
	}
}

// replaceable returns the unwanted backends for which a wanted, eligible backend can stand in.
func (c *candidates) replaceable(unwanted ...*router.Backend) (list []*router.Backend) {
	if len(unwanted) == 0 {
		return nil
	}
	others := slices.DeleteFunc(slices.Clone(c.backends), func(b *router.Backend) bool {
		return !c.isEligible(b) || slices.Contains(unwanted, b)
	})
	for _, b := range unwanted {
		if slices.ContainsFunc(others, func(other *router.Backend) bool { return turn.CanReplace(other, b) }) {
			list = append(list, b)
		}
	}
	return list
}

func (c *candidates) isEligible(b *router.Backend) bool {
	return c.request.Eligibility(b) == router.Eligible
}

func (c *candidates) hasOtherModel() bool { return c.prompt.hasOtherModel(c.past.barred()) }

// prefersOtherModel reports whether another model can serve the request, while the prompt's model is down, keeps failing, or has no
// untried backend left.
func (c *candidates) prefersOtherModel() bool {
	return c.prompt.hasBetterModel(c.past.barred()) || c.hasTriedAll() && c.hasOtherModel()
}

// hasTriedAll reports whether a retry has no eligible backend left in its model, or no pair where it needs one.
func (c *candidates) hasTriedAll() bool {
	q := &c.request
	if len(q.Tried) == 0 {
		return false
	}
	wasTried := func(b *router.Backend) bool { return slices.Contains(q.Tried, b) }
	return q.BestEligibility(c.backends) != router.Eligible || !c.prompt.resolverWithout(c.past.barred()).canServeWithout(c.prompt.parsed.Model, wasTried)
}
