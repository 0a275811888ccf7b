// Package proxy serves the client API and the admin API. It takes a request from its headers to
// the last byte of its answer. Package router chooses the backend, package backend connects to it.
//
// # One path
//
// An admission (admission.go) runs the stages in this order. Each may end the request with an error.
//
//	admit      checkAccess    path, method, key, origin              client.go, auth.go, origin.go
//	           readBody       the whole body, within its bounds      body.go
//	           filterBody     steering fields, the cache salt        body_filter.go
//	           identify       model, chain and session               identify.go, model_resolver.go
//	           checkLimits    the tenant's rate limits               limits.go
//	takeTurn   turn.Take      until there is a place and a slot      queue.go, internal/turn
//	           lookupKVIndex  what the engines hold of the prompt    kvindex.go
//	           route          among the backends of this moment      candidates.go, exclusion.go, groups.go
//	judge                     whole, refused, aborted or broken      end.go, unexplained.go, abort.go
//	note...                   what the answer teaches                learn.go, refusal.go, background.go
//	close                     releases all, publishes the record     release.go, record.go
//
// Routing, the queue, retries and fallback models all ask router.Eligibility whether a backend can take
// the request. A retry passes takeTurn again, and a waiter may leave it for a fallback model.
//
// Its state is split by subject: client, caller (the tenant), requestBody and routing.
//
// Every door runs its work in admission.serve, which gives back all that the request holds on every
// way out. A panic ends its request with 500, and is logged and counted. Goroutines that a request starts
// hand their panics to it (internal/panics).
//
// # Three doors
//
// The HTTP handler (exchange.go) also carries the bytes: it tries backends (retry.go, forward.go) and
// copies the answer (respond.go). The client gets nothing before the first output, so the request can
// be retried until then; a waiting stream gets comments (keepalive.go). Splits and WebSockets pass by
// this door only.
//
// /explain (explain.go) stops at the decision, and books nothing.
//
// A Pick (pick.go) is a request that another gateway carries. Package picker speaks Envoy's protocol
// for it.
//
// # Configuration
//
// Services stay for the life of a Proxy. Config is an immutable value that Proxy.Reconfigure
// replaces. A request uses the one that it began with, except that waiters follow the current
// MaxActive.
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
//   - Bodies: MaxBodyBytes each, BodyBudget together with their copies; pauses of UploadIdle, UploadLimit in all.
//   - Held back before a stream's first output, or of an unstreamed answer: 1 MiB.
//   - An abort that no command explains: withheld for 3 s at most.
//   - Kept of a passing answer: a line of 256 KiB, 2 KiB of its usage, or its last 16 KiB.
//   - Each read from a backend after the first output: StreamIdle. Before it: see backend.ErrLost.
//   - Each write to a client, or to a WebSocket's backend: WriteIdle.
//   - Split requests: two tries a leg; a prefill answer of 8 MiB more than its request.
//   - Attempts: Config.Attempts a request; retries are a fifth of the traffic at most.
//   - WebSockets: MaxSockets, handshakes included; silent for SocketIdle at most.
//   - Stored responses: a bounded cache; 32 searches at a time, each for 3 s and with 16 requests
//     in flight (internal/stored).
//   - Background responses: see backend.Backend.HoldJob.
//   - Waiters: the bounds of Services.Queue.
package proxy
