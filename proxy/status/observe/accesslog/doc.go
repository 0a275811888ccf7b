// Package accesslog writes one line per finished request, as JSON or as key=value pairs.
// docs/access-log.md lists the fields. Prompts, responses, keys, headers and query strings never
// reach this package.
//
// Of requests that are rejected on their headers alone, such as for an invalid key, ten a second
// count as errors and the rest are sampled. To count requests, weight the lines with kept=sample by
// one over the ratio.
//
// Each line has the node's name, its start time, the request's sequence number and the size of the
// cluster. kvca usage finds missing lines and missing nodes by them.
//
// Ended formats the line and appends it to a buffer of at most Config.MaxBytes. If it does not fit,
// it is dropped and counted, so a stalled disk never delays a request. One goroutine, owned by the
// Log, writes the buffer within flushAfter or when it is half full, while a second buffer fills.
// Close flushes and waits for it. If a full disk takes half a line, that half is removed again.
//
// The file is reopened by Reopen, and within a second of being moved or removed, so logrotate needs
// no signal. If that fails, the old file stays in use.
package accesslog
