// Package tenant authenticates requests and enforces each tenant's limits.
//
// A tenant is one customer of the gateway, and the keys file lists them with their API keys and settings. Its class is its
// priority in the queue, where 0 comes first, and its weight is its share beside the others of that class. Its reserve is the
// part of the engines that other tenants can't take. Its cache salt keeps its prompts apart from theirs in the engines' caches.
//
// # Keys
//
// A Directory holds the tenants of the keys file and the hashes of their keys. It never holds a
// key, so the file, a memory dump or a log can't be used to send requests. A generated key has 256
// random bits, for which plain SHA-256 is enough; no hash makes a short, hand-picked key strong.
//
// The contents are an immutable snapshot behind an atomic pointer. Find maps a request's headers to
// its Tenant without a lock or an allocation.
//
// A file that is not a mapping of tenants is refused as a whole, and the previous snapshot stays.
// Otherwise only the faulty entries are refused (see merger) and the rest takes effect. Removing
// a key's line revokes it in both cases (see snapshot.afterRefused). A request with keys of two tenants, a key of another
// scheme or a key in its URL is refused, and never counts as anonymous. Likely oversights, such as a tenant without
// a valid key, are warnings.
//
// Run polls the keys file and the salt files every two seconds, and logs the names of the tenants
// and fields that changed.
//
// # Limits
//
// A Limiter holds a tenant to its Limits, and each Person of the tenant to PerUser, across nodes (limiter.go).
// A request over a concurrency limit waits for it (lines.go), and one over a rate limit is rejected.
//
// Tokens are estimated from the prompt's length and corrected by the engine's count, or by the events of a stream
// without usage. A request may overdraw the budget, by a day's worth at most. One that is refused or fails before any
// output costs no tokens. One whose client leaves while an engine has it costs the estimate, and the endpoint picker
// can't tell that from a stream that Envoy cuts. The limit on concurrency counts open requests only, and so no
// background responses.
//
// # Bounds
//
//   - The keys file: 1 MiB, 5,000 tenants, 10,000 keys, 1,024 models a tenant, nesting of 32. A
//     longer file is refused, and revokes keys up to 16 MiB; surplus tenants and keys are skipped. The first 50 faults are
//     reported.
//   - A key: 256 bytes.
package tenant
