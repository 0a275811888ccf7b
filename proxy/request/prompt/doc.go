// Package prompt reads a call for one model. It resolves the model's name, with aliases, the
// tenant's permissions and fallback models. It hashes the body into a chain, finds the session, and
// counts the request against the tenant's limits.
//
// The result is a [Prompt], which later stages only read. A request that falls back to another
// model gets a new Prompt.
//
// A preamble is the opening messages that many conversations have in common. A stored response is
// one that an engine keeps for /v1/responses. A dry run is a call of /explain. Package setup
// explains the terms that all stages share.
//
// # Truncated prompts
//
// Only an engine can count a prompt's tokens. A prompt is rejected in advance if even a low
// estimate exceeds every context (length.go). It counts as truncated afterwards if the engine
// reports fewer tokens than that estimate. The estimate must hold for every tokenizer
// (least_tokens.go), so small truncations go undetected. A truncation to 2,048 tokens is detected
// above 12,000 to 18,000 characters of English, or 7,000 to 11,000 characters of Chinese or
// Japanese. llama.cpp's --context-shift is never detected.
//
// Ollama and LM Studio report a context length only while the model is loaded. So the output of a
// request that loads a model is held back until the prompt has been checked. The endpoint picker
// can't hold back output, and uses the last known context length.
package prompt
