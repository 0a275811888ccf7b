// Package quota limits a key (a tenant, or one of its models or persons) over all nodes: requests
// per second, tokens per second, and concurrent requests. It has no clock, goroutine or lock; time
// is an argument.
//
// # Data
//
// Each key has one owner among the nodes (state/ring). The Owner has a token bucket for requests
// and one for tokens, and records how many permits (concurrent requests) each node holds. It hands
// them out in slices. A NodeShare is the slice that one node, the holder, can use without asking. A
// LocalLimiter decides without an owner.
//
// A holder asks for what the current request lacks, plus 100 ms of its recent rate. If that is
// several requests, it prefetches. It returns any surplus after 100 ms. So a slow key costs one
// call for each request, a fast key ten calls a second, and at most 100 ms of quota lies unused.
//
// # Exactness
//
// Everything granted comes out of the owner's buckets, so all nodes together never admit more than
// the limit plus the burst. Nor do they admit less: a holder that got too little asks again after
// 20 ms, and the buckets hold an extra tenth of a second to cover that wait. Under contention
// holders get equal parts, and take turns at what can't be divided (owner.go).
//
// Permits are exact. When they become scarce the owner recalls the free ones, and holders return
// each permit as it is released. Otherwise a node keeps the permits that its rate needs in 50 ms.
//
// Tokens are booked by estimate and settled afterwards. A request may start while any tokens are
// left, and overdraws the key if it costs more; otherwise short prompts would starve long ones. The
// debt is paid back in full, up to a day of the limit. A holder reports a large refund or debt at
// once.
//
// # A change of owner
//
// Only a debt is handed over, by an old owner that is still alive. The new owner's buckets start
// empty, so nothing is granted twice; the holders' slices bridge the gap and are not returned.
// Holders report their permits, and each report replaces the previous one. Until all have reported,
// the owner grants at most a sixteenth of the permits (at least one). Asks are numbered: if a
// report predates the last grant, that grant is added to it, and a grant that arrives after a newer
// ask carries no permits.
//
// That caution is for a key that is at its limit. For any other, the caller lifts it with
// Owner.Fill and Owner.FinishLearning.
//
// # Limits that differ
//
// While a keys file is rolled out, nodes may have different limits. The owner uses its own node's
// limit if that node asked within the last minute, and otherwise the requester's. A holder adopts
// the owner's limit from its answer.
//
// # Bounds
//
// An Owner needs about 90 bytes for each holder; the other types have a fixed size. Rates are
// capped at 10^12 per second, amounts at 2^40 and permits at 2^20 a node, so no input can overflow
// a sum.
package quota
