// Package relay carries one attempt, a [Try], and judges how it has ended. Both the HTTP entry
// point and the endpoint picker use a Try.
//
// For the HTTP entry point it also moves the bytes. A [Sender] sends the request, to one engine or
// as two subrequests, and reads the response up to its first output. Until then the client has
// received nothing but keep-alives, so the request can be retried. A [Responder] then copies the
// response to the client.
//
// # How a try ends
//
// A try is Open until it ends in one of four ways:
//
//	Whole    a complete, successful response
//	Refused  the engine was not reached, sent an error before any output, or blames the request
//	Aborted  ended by a command, or by a client that left
//	Broken   accepted and not finished, for any other reason
//
// An engine's error event or abort is withheld until Try.Judge, since the gateway may send its own
// error in that place. The response is Suspended meanwhile.
//
// # Keep-alives
//
// Keep-alives are lines without data for a client that waits for a stream. The first one sends the
// status 200 and a stream's headers, so a later rejection can only be an error event.
// keepalive.stop and keepalive.pause report whether that has happened.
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
//
// # Invalid responses
//
// A response with the status 200 may still be invalid, such as an HTML page or truncated JSON. To
// be able to retry it, the gateway buffers up to 1 MiB of a non-streaming response, or 16 KiB of
// embeddings or scores. If a longer response turns out to be invalid, the gateway closes the
// client's connection. The endpoint picker can't retry, and always closes it. The bodies of audio,
// images, transcripts and paths opened with --path are not validated.
//
// Some hosted providers send white space while they work on a non-streaming request. That is
// buffered for the first --stream-keepalive interval, and then sent with the status 200.
//
// A stopping vLLM truncates its responses without an error. That can't be detected at
// /v1/responses, or in a non-streaming tool call before vLLM 0.36.
package relay
