// Package agent runs beside engines and streams their KV cache contents to a cluster. It is for
// engines whose event sockets the nodes can't or should not reach.
//
// # Data
//
// An Agent has a Replica for each configured backend and rank, which a feed updates like a source
// of the KV index. A tier is where a block lies, such as GPU or CPU memory. The Replica keeps each
// block with its tokens, parent and tiers, parents before children. An evicted block stays as a
// ghost while it has children, because a newly linked node needs it to identify them.
//
// For each block the Replica records what the engine holds and what the node was sent, and queues
// the block while the two differ. A new stream therefore queues everything, a change that is undone
// in time costs nothing, and there is no log that could overflow.
//
// # The stream
//
// An agent links with any one node, which republishes to the others. It offers its sources, and
// sends those that the node subscribes to in numbered parts: first all blocks, then the changes.
// After a gap the node subscribes again. Each subscription starts over under a new number, its
// epoch, so that acknowledgements of an earlier one are ignored. At most 256 KiB of a source are
// unacknowledged. The node forgets the sources when the link ends.
//
// # Concurrency
//
// Run owns the link and one sending goroutine. Each Replica may be fed by one goroutine at a time.
// Its lock is held for one event, for one part, or for one full pass when a stream starts.
//
// # Bounds
//
// All replicas together hold at most Config.MaxBytes; further blocks are dropped.
// Only the hash is kept of a block with more than 16,384 tokens, or with an adapter name or
// salt of more than 512 bytes.
//
// # Credentials
//
// A node accepts the agents in its credentials file (Credentials), each for the listed backends
// only.
package agent
