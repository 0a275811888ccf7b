// Package kvtransfer writes and reads the bodies by which a prefill engine hands a prompt's KV
// cache to a decode engine. Such a disaggregated request has two subrequests: the prefill request
// computes the prompt, and the decode request generates the response. The package does no network
// I/O: package split sends the subrequests.
//
//	nixl.go        vLLM's NIXL: the prefill returns parameters, which the decode request carries
//	mooncake.go    vLLM's Mooncake: the gateway makes the parameters of both subrequests
//	sglang.go      SGLang: both subrequests get one body, with a bootstrap room
//	splittable.go  which requests each protocol can disaggregate
//	guard.go       keeps clients' own transfer fields from engines
//	redact.go      keeps engines' transfer parameters from clients
//
// vLLM does not check that parameters are fresh, unused, or made for the prompt that they come
// with. If they are not, it responds from another prompt's cache, with status 200. So in every
// uncertain case the request is not disaggregated.
//
// Edits change top-level fields and the fields of sampling_params only, and keep all other bytes.
//
// # Limits
//
// Only chats, completions, responses, messages, vLLM's /inference/v1/generate and SGLang's
// /generate can be disaggregated. VLLMObstacle and SGLangObstacle name the fields that prevent it.
//
// With Mooncake, several engines can't share one bootstrap server through vLLM's
// bootstrap_server_address. If a client disconnects between the two subrequests, the prefill engine
// keeps the blocks until VLLM_MOONCAKE_ABORT_REQUEST_TIMEOUT, which is 480 s by default.
package kvtransfer
