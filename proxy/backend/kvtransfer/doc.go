// Package kvtransfer writes and reads the bodies by which a prefill engine hands a prompt's KV cache to a decode engine. Such a
// split request has two legs: the prefill leg computes the prompt, and the decode leg writes the answer. The package does no
// network I/O: package split sends the legs.
//
//	nixl.go        vLLM's NIXL: the prefill leg answers with parameters, which the decode leg carries
//	mooncake.go    vLLM's Mooncake: the gateway makes the parameters of both legs
//	sglang.go      SGLang: both legs get one body, which names a room
//	splittable.go  which requests each protocol can split
//	guard.go       keeps clients' own transfer fields from engines
//	redact.go      keeps engines' transfer parameters from clients
//
// vLLM does not check that parameters are fresh, unused, or made for the prompt that they come
// with. If they are not, it answers from another prompt's cache, with status 200. So every doubt
// here ends in a request that is not split.
//
// Edits change top-level members and the members of sampling_params only, and keep all other bytes.
//
// # Limits
//
// Only chats, completions, responses, messages, vLLM's /inference/v1/generate and SGLang's
// /generate can be split. VLLMObstacle and SGLangObstacle name the fields that prevent it.
//
// With Mooncake, several engines can't share one bootstrap server through vLLM's
// bootstrap_server_address. If a client disconnects between the two legs, the prefill engine keeps
// the blocks until VLLM_MOONCAKE_ABORT_REQUEST_TIMEOUT, which is 480 s by default.
package kvtransfer
