// Package proxy serves the client API and the admin API. It takes a request from its headers to the
// last byte of its response. Package router chooses the backend, and package backend connects to
// it.
//
// # One path
//
// request.run (request.go) is the whole path: the order of the stages, the retry and the fallback.
// Each stage is a package under proxy/request, which imports only earlier ones:
//
//	setup     settings, the table of paths, the node's shared parts
//	intake    HTTP request -> Call
//	prompt    Call -> Prompt, for one model
//	local     Call -> the gateway's own Reply
//	retry     History -> Candidates, and the next Step
//	booking   Prompt -> Grant, after a wait in the queue
//	feedback  reports an attempt's results to the pool and the router
//	relay     Grant -> Try, and its response to the client
//
// docs/dev/architecture.md has a picture, and says where each kind of state lives.
//
// Every entry point runs its work in request.serve, which closes the stages' values however the
// request ends. A panic ends its request with 500, and is logged and counted. Goroutines that a
// request starts hand their panics to it (internal/panics).
//
// # Three entry points
//
//   - entry_http.go serves the gateway's own listeners. Only this entry point has retries,
//     disaggregated prefill and WebSockets.
//   - entry_picker.go serves a request that a data plane carries. Package picker speaks Envoy's
//     protocol for it.
//   - entry_explain.go stops at the routing decision, and reserves nothing.
//
// A data plane is another proxy, such as Envoy, that carries the bytes and asks KVCA only for the
// backend. The other files connect the admin API, status and metrics to the node.
//
// # Tests
//
// A test of one stage sits in that stage's package. A test that needs a whole gateway sits here, in
// the file that is named for its stage or feature, and runs in virtual time:
//
//	inVirtualFleet(t, "429", func(f *rig) { // atBothDoors also runs it behind the endpoint picker
//		f.add("full", status(429))
//		f.add("free", chatAnswer)
//		if r := f.ask(chatPath, chat("hi"), "Some-Header", "value"); r.backend != "free" {
//			f.Error(r)
//		}
//	})
//
// newRig (rig_test.go) builds that gateway. Inside inVirtualTime, newRig(t, 2) gives one with two
// healthy engines. A test of real sockets passes it the option onLoopback instead.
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
//   - Bodies: MaxBodyBytes each, BodyBudget together with their copies; pauses of UploadIdle,
//     UploadLimit in all.
//   - Buffered before a stream's first output, or from a non-streaming response: 1 MiB.
//   - An abort that no command explains: withheld for 3 s at most.
//   - Kept from a response while it is relayed: a line of 256 KiB, 2 KiB of its usage, and 4 KiB of
//     an error event.
//   - Each read from a backend after the first output: StreamIdle. Before it: see upstream.ErrLost.
//   - Each write to a client, or to a WebSocket's backend: WriteIdle.
//   - Disaggregated requests: two tries for each of prefill and decode; a prefill response may be
//     8 MiB larger than its request.
//   - Attempts: Config.Attempts a request; retries are 20 % of the traffic at most.
//   - WebSockets: MaxSockets, handshakes included; silent for SocketIdle at most.
//   - Stored responses: a bounded cache; 32 searches at a time, each for 3 s and with 16 requests
//     in flight (package stored).
//   - Background responses: see backend.JobList.Hold.
//   - Waiters: the bounds of Services.Queue.
package proxy
