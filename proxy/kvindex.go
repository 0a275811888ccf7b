package proxy

import (
	"context"

	"kvca/proxy/kvlookup"
	"kvca/proxy/kvtransfer"
	"kvca/router"
)

// KVIndex is all that a request needs of the KV index; *kvlookup.Client implements it.
type KVIndex interface {
	// Lookup notes in route what each backend holds of the prompt, or why that is unknown. The
	// caller closes the query, which may be nil.
	Lookup(ctx context.Context, p kvlookup.Prompt, route *router.Request) *kvlookup.Query
}

// lookupKVIndex asks the KV index about the request, if there is one. It never fails the request.
func (x *admission) lookupKVIndex() {
	index, r, e := x.p.services.KVIndex, &x.routing, x.client.endpoint
	if index == nil || r.hasher == nil || r.request.SkipsCache {
		return
	}
	if x.p.pool.MayHaveGuarded() && !x.caller.trusted && kvtransfer.HasFields(x.body.data) {
		return // a lookup may send the body to an engine's tokenizer
	}
	x.query = index.Lookup(x.client.r.Context(), kvlookup.Prompt{
		Path: e.path, Endpoint: e.cbr, Body: x.body.data, Parsed: &r.parsed, Hasher: r.hasher, Backends: r.backends, DryRun: x.dryRun,
	}, &r.request)
}

func (x *admission) closeQuery() {
	x.query.Close()
	x.query, x.routing.request.Index = nil, nil
}
