// Package intake is the first stage of the request path. It turns an HTTP request into a [Call]: it checks the path,
// the key and the origin, reads the body within its bounds, and removes what a client must not send to an engine.
//
// A Call lasts as long as the request. It owns the body, the tenant's permit and the request's [Record]. It knows
// nothing of models or attempts.
//
// Package setup explains the terms that all stages share.
package intake
