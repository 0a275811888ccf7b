// Package prompt reads a call for one model. It resolves the model's name, with aliases, the tenant's rights and
// fallback models. It hashes the body into a chain, finds the session, and books the request against the tenant's
// limits.
//
// The result is a [Prompt], which later stages only read. A request that falls back to another model gets a new Prompt.
//
// A preamble is the opening messages that many conversations have in common. A stored response is one that an engine keeps for
// /v1/responses. A dry run is a call of /explain. Package setup explains the terms that all stages share.
package prompt
