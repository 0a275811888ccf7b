// Package relay carries one attempt, a [Try], and judges how it has ended. Both the HTTP door and the endpoint picker
// use a Try.
//
// For the HTTP door it also moves the bytes. A [Sender] sends the request, whole or as two legs, and reads the answer
// up to its first output. Until then the client has had nothing but keep-alives, so the request can be retried.
// A [Responder] then copies the answer to the client.
//
// # How a try ends
//
// A try is Open until it ends in one of four ways:
//
//	Whole    a complete, successful answer
//	Refused  the engine was not reached, sent an error before any output, or blames the request
//	Aborted  ended by a command, or by a client that left
//	Broken   accepted and not finished, for any other reason
//
// An engine's error event or abort is withheld until Try.Judge, since the gateway may send its own error in that place. The
// answer is Suspended meanwhile.
//
// # Keep-alives
//
// Keep-alives are lines without data for a client that waits for a stream. The first one sends the status 200 and a stream's
// headers, so a later refusal can only be an error event. keepalive.stop and keepalive.pause report whether that has happened.
//
// # Engines that ignore cache salts
//
// If tenants share such an engine, a response reports no more cached tokens than the tenant's own
// earlier prompts account for. Where that lowers the count, the fields that would reveal the real
// one are zeroed, such as cost and prompt_ms. llama.cpp also gets cache_prompt: false for a prompt
// whose beginning the tenant has never sent there, and ignores that field at /v1/messages. LMCache
// inside vLLM gets a tag for each salt, unless the request is disaggregated.
//
// Package setup explains the terms that all stages share.
package relay
