package retry

import (
	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/kvtransfer"
	"kvca/router"
)

// recoverPair follows the recovery that a failed pair of legs asks for, and reports whether the request is routed again.
// Otherwise the rules for a failure at one engine decide.
func (d *decision) recoverPair() bool {
	o, recovery := d.Outcome, &d.Recovery
	if recovery.Step == attempt.NoRecovery {
		return false
	}
	if recovery.Step == attempt.OtherPair && !d.spendLegs(2) {
		recovery.Exhausted = true
		return false
	}
	for _, b := range recovery.Failed {
		d.fleet.ReadFleet()
		d.failure.tried = append(d.failure.tried, d.fleet.replaceable(b)...)
	}
	if recovery.Step == attempt.OtherPrefill {
		d.failure.endsSplitting = len(d.failure.tried) == 0 || !d.spendLegs(1)
	}
	if o.Unfit { // the client gets that refusal if no other pair is left
		d.keepRefusal()
	}
	// Only SGLang asks for another pair. A 500 of vLLM's may be no more than a lost transfer.
	if o.BrokeUnderRequest() || recovery.Step == attempt.OtherPair && o.HasInternalError() {
		d.addVictim()
	}
	return true
}

// spendLegs takes a retry from the budget for each leg, and reports whether there were enough. A request has one further
// pair at most, so this is its first move.
func (d *decision) spendLegs(legs int) bool {
	for range legs {
		if !d.spendRetry(true) {
			return false
		}
	}
	return true
}

// CheckSplitting finds out whether the router may split the prompt among the backends that were read last.
func (c *Candidates) CheckSplitting() { c.Request.MaySplit = c.maySplit() }

// maySplit reports whether the model has prefill engines, and their protocols can split the request.
func (c *Candidates) maySplit() bool {
	p := c.prompt
	if !p.Call.Env.Pool.MayHaveRoles() || p.Hasher == nil || p.Request.Pin != nil || p.Call.OutOfReach != nil { // a data plane sends one request
		return false
	}
	var nixl, sglang bool
	for _, b := range c.Backends {
		role, transfer := b.Role()
		sglang = sglang || transfer.Required
		nixl = nixl || role == router.RolePrefill && !transfer.Required
	}
	path, body, cl := p.Call.Client.Endpoint.Path, p.Call.Body.Data, &p.Call.Caller
	switch {
	case !nixl && !sglang:
		return false
	case cl.Trusted && (kvtransfer.HasFields(body) || bodyfilter.HasRoutingHeaders(p.Call.Client.Request.Header)):
		return false // the client routes by itself
	case nixl && p.Parsed.Media:
		return false // each engine fetches them, and may get others
	case nixl && (cl.Tenant == nil || len(c.past.Barred().Models) > 0) && kvtransfer.NamesResponse(path, body):
		return false // a push pairs legs by this id, which is unique only if the gateway has just made it
	}
	return (!nixl || kvtransfer.NIXLCanSplit(path, body)) && (!sglang || kvtransfer.SGLangCanSplit(path, body))
}
