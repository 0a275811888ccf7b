// Package demo sends conversations to a gateway, measures what its clients see, and shows the
// results as a table. Its client is load.SessionClient, as in `kvca bench`.
//
//	Script   the conversations, which are the same for the same seed with any gateway
//	Player   runs many conversations concurrently against all nodes of one gateway
//	Tally    the sums, since the start and over the last ten seconds
//	Table    formats the sums of several gateways as text
//	Screen   shows the table, redrawn in place on a terminal or appended otherwise
//
// Two players with the same script send the same conversations to two gateways. With simulated
// engines of one seed, a response depends only on its prompt, so even the history that a follow-up
// repeats is the same on both sides. Each side runs at its own pace. The side that waits longer for
// responses sends fewer requests, which favours the slower gateway, not the faster one.
package demo
