// Package split implements disaggregated prefill. It sends a client's request as two subrequests, a
// prefill request and a decode request, by vLLM's or SGLang's protocol, and recovers from the
// failures that only a pair of engines has. The prefill request makes one engine compute the
// prompt, a transfer moves its KV cache, and the decode request makes another engine generate the
// response. Package kvtransfer writes the bodies.
//
// The Splitter's ticket is the router's reservation on the decode engine, and ticket.Prefill is the
// reservation on the prefill engine. A failure returns an attempt.Recovery, which tells the caller
// what to try next.
//
// # vLLM
//
// The prefill request ends first. Its engine keeps the blocks for the time of a lease, and either
// the decode engine fetches them or the prefill engine pushes them. A prefill is used only if the
// decode request can start within two thirds of the lease, counted from the start of the prefill.
// So a request whose prefill is expected to take over half of the lease is not disaggregated. Only
// engines of the same version are paired. When disaggregation fails, the request is usually "sent
// whole": the decode engine gets it unchanged, and computes the prompt itself.
//
//   - The prefill engine blames the request (400, 413, 422): the client gets that error. Requests
//     of the Responses and Messages APIs are sent whole instead.
//   - It returns 429 or 5xx, or can't be reached: one other is tried, and then the request is sent
//     whole.
//   - It rejects in another way, disconnects, is too slow, or gives no complete kv_transfer_params:
//     sent whole.
//   - With Mooncake, its bootstrap server gives no engine id, or the prefill request does not
//     finish with the reason "length": sent whole.
//   - The decode engine can't be reached: the decode request goes to another one.
//   - It fails or reports a lost transfer before its first output: sent whole, once. Later, the
//     stream ends with an error event.
//   - With a push, by NIXL or Mooncake, the prefill engine turns unhealthy, restarts or is removed
//     before the first output: the decode request, which would wait forever, is cancelled, and the
//     request is sent whole.
//   - The decode engine stalls while the lease ends, and is of a version that would still read the
//     blocks: the decode request is cancelled, and the request is sent whole (watch.go).
//   - The prefill engine returns routed experts, and the client's response would show them: sent
//     whole, as such requests are from then on.
//   - Five transfers of one prefill engine fail in a row, and the whole requests succeed: it gets
//     no prefill requests for 30 s, and again after the next failure.
//
// The gateway removes kv_transfer_params from responses. Metrics and logs take cached_tokens from
// the prefill engine, and clients get the decode engine's. After a disaggregated request, both
// engines count as holding the prompt.
//
// # SGLang
//
// Both subrequests go out at once, and specify the same bootstrap room: a number by which the two
// engines find each other. If one fails before the first output, the other is cancelled and another
// pair is tried, which counts twice in the retry budget. If the request itself is at fault, the
// client gets the engine's error. A changed role counts as a restart.
//
// A trusted request with transfer fields or routing headers of its own is never disaggregated, and
// is retried only if it reached no engine.
package split
