// Package booking reserves a backend for a prompt. A [Booker] lets the request wait in the queue
// (package waiting), asks the KV index and the router, and returns a [Reservation] for one attempt.
//
// A request waits here and not in an engine, since engines' queues know neither tenants nor
// deadlines.
//
// Package setup explains the terms that all stages share.
package booking
