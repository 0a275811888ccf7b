// Package prompt reads a call for one model. It resolves the model's name, with aliases, the tenant's rights and
// fallback models. It hashes the body into a chain, finds the session, and books the request against the tenant's
// limits.
//
// The result is a [Prompt], which later stages only read. A request that falls back to another model gets a new Prompt.
package prompt
