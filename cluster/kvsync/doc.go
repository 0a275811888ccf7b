// Package kvsync replicates the KV index between nodes. It is a service of the cluster.
//
// The unit of replication is a source: the blocks that one data-parallel rank of one backend
// caches. A node that reads a source, from the engine's events ([Feed]) or from an agent, publishes
// it: it offers the source to all peers. A node that does not read it subscribes to one publisher,
// the first by name that is live. Each entry therefore travels once to each node.
//
// What a peer or an agent sent is forgotten when its link ends. An agent is a process beside an
// engine that streams its events to one node, whose Feed then publishes them. Agents are not peers.
// They authenticate with a credential and may describe only the backends that it lists.
//
// # Streams
//
// A stream is a sequence of numbered parts: the pages of a full copy, mixed with the changes made
// meanwhile, and then changes only. A lost part costs another copy. Each stream has a higher epoch
// than the one before, so that acknowledgements of an earlier one are ignored. Lookups see a source
// once its copy is complete, and while its publisher reports it as live.
//
//	sender    offered --KVWant--> copying --last page--> following
//	                                 ^                       |
//	                                 +-- backoff <-----------+  overflow, or KVWant again
//
//	receiver  wanted --first part--> copying --last page--> whole (visible to lookups)
//	             ^                      |                     |
//	             +----------------------+---------------------+  gap in the numbers
//
// # Locks
//
// The order is Service.mu, a sender's or receiver's lock, the source's own, then Feed.mu and the
// lock of the list of changed feeds. Only the cluster's flush sends parts: the handlers just mark a
// sender as due. One goroutine for each peer applies the parts that arrive from it.
//
// # Bounds
//
//   - 16,384 offers from a peer; 256 links of agents with 4,096 offers each.
//   - 512 KiB of unsent changes for a source. Beyond that, or when a lane of the link is full, the
//     subscribers get a new copy after a backoff of 250 ms to 16 s.
//   - 256 KiB of copies in flight to a peer.
//   - 4 MiB of a peer's parts waiting to be applied. Beyond that they are dropped and counted, and
//     all of that peer's sources are requested again.
package kvsync
