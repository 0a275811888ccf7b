// Package tenant authenticates requests and enforces each tenant's limits.
//
// A tenant is one customer of the gateway, and the keys file lists them with their API keys and
// settings. Its priority class is its order in the queue, where 0 comes first, and its weight is
// its share relative to the other tenants of that class. Its reserve is the part of the engines
// that other tenants can't take. Its cache salt isolates its prompts from theirs in the engines'
// caches.
//
// # Keys
//
// A Directory holds the tenants of the keys file and the hashes of their keys. It never holds a
// key, so the file, a memory dump or a log can't be used to send requests. A generated key has 256
// random bits, for which plain SHA-256 is enough. No hash makes a short, hand-picked key strong.
//
// The contents are an immutable snapshot behind an atomic pointer. Find maps a request's headers to
// its Tenant without a lock or an allocation.
//
// A file that is not a mapping of tenants is rejected as a whole, and the previous snapshot stays.
// Otherwise only the faulty entries are rejected (see merger) and the rest takes effect. Removing a
// key's line revokes it in both cases (see snapshot.afterRefused). A request with keys of two
// tenants, a key of another scheme or a key in its URL is rejected, and never counts as anonymous.
// Likely oversights, such as a tenant without a valid key, are warnings.
//
// Run polls the keys file and the salt files every two seconds, and logs the names of the tenants
// and fields that changed.
//
// # Limits
//
// A Limiter enforces a tenant's Limits, and PerUser for each Person of the tenant, across nodes
// (limiter.go). A request over a concurrency limit waits for it (lines.go), and one over a rate
// limit is rejected.
//
// Tokens are estimated from the prompt's length and corrected by the engine's count, or by the
// events of a stream without usage. A request may overdraw the budget, by a day's worth at most. A
// request that is rejected or fails before any output costs no tokens. A request whose client
// leaves while an engine has it costs the estimate, and the endpoint picker can't distinguish that
// from a stream that Envoy disconnects. The limit on concurrency counts open requests only, and so
// no background responses.
//
// # Bounds
//
//   - The keys file: 1 MiB, 5,000 tenants, 10,000 keys, 1,024 models a tenant, nesting of 32. A
//     longer file is rejected, and revokes keys up to 16 MiB; surplus tenants and keys are skipped.
//     The first 50 errors are reported.
//   - A key: 256 bytes.
package tenant
