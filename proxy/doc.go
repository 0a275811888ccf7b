// Package proxy serves the client API and the admin API. It takes a request from its headers to
// the last byte of its answer. Package router chooses the backend, package backend connects to it.
//
// # Stages of a request
//
// An exchange (exchange.go) runs the stages in this order. Each may end the request with an error.
//
//	checkRequest   path, method, loops                        client.go, endpoint.go
//	authenticate   the tenant of the API key                  auth.go, tenant/
//	checkOrigin    requests of web pages                      origin.go, cors.go
//	readBody       the whole body, within its bounds          body.go
//	filterBody     removes steering fields, sets the salt     body_filter.go, bodyfilter/
//	identify       model, chain and candidate backends        identify.go, model_resolver.go
//	checkLimits    the tenant's rate limits                   limits.go
//	waitInQueue    until the model's backends have room       queue.go
//	lookupKVIndex  what the engines hold of the prompt        kvindex.go, kvlookup/
//	route          among the backends of this moment          candidates.go, refusal.go
//	tryBackend     send, wait for the first output, retry     retry.go, forward.go, first_output.go
//	respond        copy the answer, learn from its usage      respond.go, response_scanner.go
//
// The state of a request is split by subject: client (HTTP), caller (tenant), requestBody, routing
// (the router's input), and an outcome with its answer for each attempt.
//
// The client gets nothing of an answer before its first output, so the request can be retried until
// then. A waiting stream gets comments (keepalive.go). In every case, a panic included,
// exchange.end releases the ticket, the permit and the body, and hands the request's record to
// metrics and Services.Observers.
//
// If a ticket names a prefill engine too, a splitter makes the attempt (split.go, kvtransfer/).
// SGLang's prefill leg has a goroutine, which retryLoop waits for.
//
// WebSockets pass the same stages (websocket.go). After the backend's 101 the handler's goroutine
// copies one direction, and waits for a second goroutine that copies the other.
//
// # Configuration
//
// Services stay for the life of a Proxy. Config is an immutable value that Proxy.Reconfigure
// replaces. A request uses the one that it began with.
//
// # Concurrency
//
// A Proxy is safe for concurrent use. Requests share the body budget, the retry budget, the
// locations of stored responses and the set of WebSockets. Each is atomic or has its own lock,
// which is never held during a wait.
//
// # Bounds
//
//   - Headers: 64 KiB, 10 s from the first byte; 1,000 streams on an HTTP/2 connection.
//   - Bodies: MaxBodyBytes each, BodyBudget together; pauses of UploadIdle, UploadLimit in all.
//   - Held back before a stream's first output: 1 MiB.
//   - Kept of a passing answer: a line of 256 KiB, 2 KiB of its usage, or its last 16 KiB.
//   - Each read from a backend after the first output: StreamIdle. Before it: see backend.ErrLost.
//   - Each write to a client, or to a WebSocket's backend: WriteIdle.
//   - Split requests: two tries a leg; a prefill answer of 8 MiB more than its request.
//   - Attempts: Config.Attempts a request; retries are a fifth of the traffic at most.
//   - WebSockets: MaxSockets, handshakes included; silent for SocketIdle at most.
//   - Stored responses: a bounded cache; 32 searches at a time, each for 3 s and with 16 requests
//     in flight (response_lookup.go).
//   - Waiters: the bounds of Services.Queue.
package proxy
