// Package attempt holds the request and the outcome of one attempt at a backend.
//
// # How an attempt ends
//
// Outcome.End is one of Whole, Refused, Aborted (on request) and Broken. An engine ends an aborted
// response cleanly, even when it aborts because it is shutting down. So that end is withheld from
// the client until it is known that a command asked for it, or that the engine is not stopping
// (backend.StopCheck.IsStopping).
//
// # How each failure is handled
//
// Each entry says what the engine does, and what happens to the request and to the backend. A
// request "moves on" if it is retried at another backend, including one that was added while it
// waited. An error event before a stream's first output counts like its status.
//
//   - Its queue is full: 429, or a 503 that says so. The request moves on. After three in a row
//     such requests avoid the backend for 0.5 s. If all are full, the client gets the engine's
//     rejection.
//   - It says that it is paused. The request moves on, and the backend is asked whether it is.
//   - Another 502, 503 or 504. The request moves on, and the circuit breaker counts it. One that
//     comes late may be a proxy's report of lost work (outcome.go). The request then moves on only
//     once, as after a 500.
//   - 500. The request moves on only once, and only to an eligible backend of its model. The
//     circuit breaker counts it. One whose text describes a client's mistake counts as a 4xx. A
//     failure that SGLang, TGI, TensorRT-LLM or LM Studio reports as a 4xx gets its true status.
//   - It can't load the model. The request moves on, and that model avoids the backend for a
//     minute. No circuit breaker counts it.
//   - It loads models on demand, and returns 502 at once. If another backend would have to load the
//     model, the request is first sent to this one again.
//   - The prompt is too long. It moves on to a backend whose context is longer or unknown. Prompts
//     that clearly exceed this backend's context, or are as long as the rejected one, avoid it for
//     10 minutes.
//   - 401, or 403 before its first success. The request moves on, and that key and path avoid the
//     backend for 10 s. If the key was the client's own, the client gets the 401; a request without
//     any key moves on only to a backend that is known to need none.
//   - 404 for the path. The request moves on, and that path avoids the backend for a minute.
//   - 404 for the model. The request moves on, and the backend loses the model until it lists it
//     again.
//   - Another status, even before the whole body was sent. The client gets it, with two exceptions.
//     The request is sent there again without the gateway's rank and id if it had a rank, or the
//     rejection mentions an id. And if other backends are serving while this one has rejected the
//     last request of that kind too (backend.RequestKind), or has never served, it is sent again
//     without them, and then moves on once. After eight rejections that no other backend has
//     repeated, that kind avoids the backend for 10 s. No circuit breaker counts them.
//   - It returns 200 with a body that is not a valid response, such as an error, a web page or
//     truncated JSON. The request moves on, and the circuit breaker counts it. An error with a
//     known cause counts like that cause.
//   - It responds from another of the fleet's models. The request moves on, and its model avoids
//     the backend for a minute.
//   - It refuses the connection. The request moves on, and the backend is unhealthy at once.
//   - It breaks the connection or stops, before any output or within a non-streaming response. The
//     request moves on only once, since it may be what kills engines. The circuit breaker counts
//     it.
//   - A later error event. If it blames the request, the client gets it, and a stream that stays
//     open is ended after 1 s. Otherwise the client gets stream_broken with the engine's text. The
//     circuit breaker counts it unless the engine is full or paused. The error of one item in an
//     SGLang batch passes unchanged, since the others go on.
//   - A stream ends without its last event, inside one, or by the abort of an engine that is
//     stopping. The client gets stream_broken, and the circuit breaker counts it. A chat may lack
//     [DONE] once each choice has a finish_reason.
//
// A chat's chunk with only the role does not count as output. Idempotency-Key changes nothing.
// Retries are limited to 20 % of the traffic, but at least 10 a second. Those after a 4xx may use
// half of that.
//
// # Which backend takes a request
//
// The first of these that exists, for routing, the queue, retries and /explain alike:
//
//  1. An eligible backend. If there is none and one has just been added or undrained, the request
//     waits up to 3 s for its health check.
//  2. An eligible backend of a fallback model. It comes first while all of step 1 are failing, or
//     all fail this client. A waiter that has moved to a fallback model stays there.
//  3. One of a group with the share 0, then one with an open circuit breaker, then one that is
//     unhealthy or not checked yet. A retry goes to these only if no engine has responded.
//  4. One that would hold the request: asleep, paused, loading or stalled. No retry goes there.
//
// --max-active holds in every step. With it, a request for a discovered model waits for an engine
// instead of trying an unhealthy one. A draining backend gets only the requests for its stored
// responses.
package attempt
