// Package kvlookup is the proxy's only interface to the KV index. A request passes it in four calls
// (lookup.go):
//
//	Client.Lookup     finds the prompt's tokens, and which backends hold them
//	Query.SetBackend  notes the backend of one attempt
//	Query.Observe     checks the prediction against the engine's response
//	Query.Close
//
// The KV index holds what engines say they have cached, and a source is one stream of such events.
// The block map is the gateway's own estimate. A model is covered if the index is set up for one of
// its backends.
//
// A lookup never fails a request. If the index can't answer, the router gets the reason and uses
// the block map. The same holds for a model whose predictions are often wrong (accuracy.go).
//
// A request waits for its tokens for --token-budget, or 3 % of its expected prefill if that is
// longer. It is then routed by the tokens of an earlier turn, or by the block map. A distrusted
// model is tried again after a minute, and then at longer intervals. The blocks of a prompt are
// forgotten if a response shows that they were evicted. A request with a client's own rank is not
// checked against its prediction.
//
// Status, List and Predictions serve the admin API. The package starts no goroutine.
//
// # Limits
//
//   - Requests to /v1/responses and /v1/messages are indexed only if the engine can tokenize them,
//     as vLLM does with its /render endpoints. Requests with previous_response_id, and requests to
//     /v1/responses/compact, are never indexed.
//   - SGLang's events don't report the checkpoints of hybrid models, so a hit may be shorter than
//     predicted. With vLLM's --prefix-match-unit, the prediction may be up to one block too short.
//   - Don't set --block-hashes for an engine that runs with --speculative-config.
package kvlookup
