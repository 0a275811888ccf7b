// Package intake is the first stage of the request path. It turns an HTTP request into a [Call]: it
// checks the path, the key and the origin, reads the body within its bounds, and removes what a
// client must not send to an engine.
//
// A Call lasts as long as the request. It owns the body, the tenant's permit and the request's
// [Record]. It knows nothing of models or attempts.
//
// # What an engine gets
//
// This section covers all stages. The body goes to the engine byte for byte, without a leading byte
// order mark, and with these changes where a feature requires them:
//
//   - An alias becomes the model's real name, and a fallback model's name replaces the requested
//     one. A missing model is filled in if there is only one, on vLLM, SGLang, llama.cpp or TGI.
//   - service_tier "flex" is removed for an engine that rejects it.
//   - stream_options is added, so that the engine reports a stream's token counts.
//   - The lines of --drop-system-line are removed from the system prompt.
//   - Fields that control engine internals are removed, unless the tenant is trusted.
//   - A tenant's priority and cache salt are added. The uuid of an image and the ID of a stored
//     response are made specific to the tenant. If an engine rejects the salt or that ID as an
//     unknown field, the request is sent without it.
//   - cache_prompt for llama.cpp and a tag for LMCache are added, to isolate tenants.
//   - Fields that a hosted provider must not get are removed.
//   - Fields for disaggregated prefill and for selecting a data-parallel rank are added.
//
// A hosted provider gets only a few headers. An engine gets the client's headers, except for these:
//
//   - X-Request-Id gets a suffix for each attempt, unless the client is trusted. If the body has a
//     request_id, the header is usually omitted, except for an untrusted tenant.
//   - Authorization, X-Api-Key and Api-Key carry the backend's own key, if it has one, and then
//     OpenAI-Organization and OpenAI-Project are removed. Otherwise the client's key is forwarded
//     only without --keys-file. Of two keys, an Anthropic or OpenAI key is dropped.
//   - X-Forwarded-For, -Host, -Proto and Forwarded describe the client. Incoming values are kept
//     only from a trusted proxy.
//   - X-Gateway-Priority, X-Override-Priority and X-Vllm-Priority carry the tenant's priority with
//     --engine-priority, and are otherwise removed.
//   - Accept-Encoding is identity wherever the gateway reads the response. If a backend still sends
//     gzip or deflate, the gateway decompresses the response for the client.
//   - Cookie is removed, except on a custom path. Login tokens and login cookies, an allowed
//     Origin, hop-by-hop headers and headers with an underscore are removed too.
//   - CDN-Loop gets the gateway's name. A request that returns to a gateway gets 508, and the
//     gateway before it retries the request on its next backend.
//
// Package setup explains the terms that all stages share.
package intake
