// Package cluster makes many nodes act as one gateway, without a leader or an external store. Its
// core covers members, links, the owners of backends, reservations and the block map. Other
// features register as a [Service]: see the packages fleetsync, limits, kvsync and sessionsync.
//
// Gossip finds the members. A link is the TCP connection to one of them, which is then a peer, and
// a lane is one of its queues of frames. A backend's owner is the node that books requests on it.
// The ledger has all nodes' loads, and a hold is one reservation in it. A held set lists a node's
// holds at one owner, and a subtotal is a node's own load on one backend. The block map says which
// backend has which block of a prompt: a location is one such entry, and a mirror the part for one
// backend. A boot number distinguishes the processes of one node.
//
// # Parts
//
// [Cluster] assembles these parts in cluster.go, and none of them refers back to it:
//
//	members    members.go    peerManager     how a member and its link become a peer, and go again
//	           peer.go       Peer            what is known of one other node
//	           frames.go     dispatcher      which part gets a peer's frame
//	           fallback.go   gossipFallback  loads and locations by gossip while a link is down
//	owners     owners.go     ownership       which node owns which backend
//	           reserve*.go   Loads           reservations, the peers' loads, and claims of new prompts
//	block map  blockmap*.go  blockSync       tentative and learned locations, and their repair
//	           readiness.go  readiness       a new node's first sync
//	backends   backends.go   backendTable    this node's backends, by backend number and by key
//	           facts.go      factStore       generations, and the facts of services
//
// A flush (Cluster.flush in cluster.go) batches the updates, normally for 5 ms. Calls to an owner
// or a home, their answers and full buffers go out at once. A home is the node at which requests
// claim a new prompt; rendezvous hashing of the prompt's hash picks it.
//
// The router's names below are in its stages: Reservation in reserve, Issuer and Ticket in ticket,
// and PrefillTimers in fleet.
//
// # One reservation
//
// A request arrives at node A, and node B owns its cheapest backend:
//
//  1. At A, the router's Reservation.Book calls [Loads.Reserve] (reserve.go), or
//     [Loads.ReserveUpTo] for a request that may have to claim its prompt. Either tries the
//     shortcuts of reserve_choice.go. None applies, so askOwner (reserve_call.go) sends B the
//     candidates that B owns, and waits.
//  2. At B, handleReserve (reserve_owner.go) chooses and books in its ledger in one step, and
//     answers.
//  3. At A, calls.deliver wakes askOwner, whose applyAnswer enters the grant into A's ledger.
//  4. When the engine's response begins, the router's Ticket.Begin calls [Loads.Prefilled], which
//     frees the prefill load at A. The router's PrefillTimers call it earlier for a prefill that
//     should be over, as a non-streaming response does not show its end. The next flush notifies B,
//     whose handleChanges (reserve_owner.go) does the same to its copy.
//  5. When the engine's response has ended, the router's Ticket.Close calls [Loads.Release], which
//     frees the rest at A, and B learns of it the same way.
//
// # One learned block
//
// That request's prompt ends in a block that no node knows:
//
//  1. At A, the router's Issuer.Issue calls [Locations.Announce] (blockmap_announce.go), which puts
//     a run with the block's hash into the outbox (blockmap_outbox.go).
//  2. The next flush sends the outbox to each peer as a delta: sendBatch in blockmap.go.
//  3. At the peer, applyDelta (blockmap.go) passes the run to applyStep (blockmap_announce.go),
//     which keeps it as a tentative location.
//  4. At the engine's first output, Ticket.Begin calls [Locations.Confirm], which sends the
//     announcement's number the same way, and applyStep moves the block into the block map. If the
//     announcement is still in the outbox, it and its confirmation become one learned run. If the
//     first output comes 5 s or more after the announcement, the whole chain is sent in place of
//     the number. If nothing was announced, Ticket.Begin calls [Locations.Learn], which sends the
//     new blocks as a learned run.
//  5. A peer that has missed either delta fetches the block later: blockmap_repair.go asks, and
//     blockmap_pages.go answers.
//
// # Reservations and loads
//
// Rendezvous hashing over the live nodes that have a backend gives it an owner. The routing node
// asks an owner to choose and book in one step; [Loads.Reserve] lists the shortcuts and what
// happens without an answer. An order (ledger.Order) lists the candidates with their costs. A score
// is a cost plus the load, and the bound is the score above which an owner refuses. A grant is
// degraded if this node has made it in place of an unavailable owner. Every answer, even a refusal,
// carries figures: the current loads of the candidates that the node owns, without the share of the
// asking node, which knows that best. Before the router places a large unknown prompt, it calls
// [Loads.Claim].
//
// A backend with a limit (ledger.Candidate.MaxActive) is booked only by its owner, as long as that
// answers in time. If no owner has a free slot, the grant is Full: see reserve_choice.go.
// reserve_owner.go has the rules for a backend that is new, and for one whose owner does not
// answer.
//
// The routing node is the authority on its reservations, and owners have copies. It sends changes
// with each flush, and the full set on each new link, when owners change, and every two seconds.
// A lost message therefore affects balance briefly, but never leaks a reservation.
//
// Each node also broadcasts subtotals (reserve_subtotals.go): its own load on each backend where
// that has changed. A new owner uses the greater of these and its own grants for one lease, and a
// former owner keeps answering for as long. A load counts until its request ends, whichever nodes
// list the backend.
//
// A node that starts, or wakes from a hang, books no backend with a limit until it has each peer's
// present loads, or for at most 3 s (reserve_woken.go). An owner counts subtotals as a new one does
// after a peer's new link, while that peer is no member, and after the peer has moved reservations
// to another owner.
//
// A peer's lease lasts until 1.5 s after its last frame, whether its link closed or went silent.
// Then everything that it held is released. A restart releases it at once.
//
// # The block map
//
// When a request is routed, before the engine responds, [Locations.Announce] sends each peer a run:
// a parent and the new suffix. Peers keep it apart from the block map, as tentative locations,
// until it is confirmed or retracted by its number. A run may end in a mark: the hash of the whole
// request, after the hashes of its blocks. The runs of one flush form a numbered delta.
//
// A request without a new block or mark is not announced. When its response begins, only its leaf
// is sent, and nothing if that was used within the last second. But peers may have dropped an old
// prefix, so the router announces the whole chain if its known part has been idle for 30 s, or for
// half the map's TTL if that is shorter.
//
// A peer that missed a delta is dirty. It sees the gap and repairs: it sends a digest of 4,096
// buckets and receives the locations in those that differ, newest first over all backends, in
// acknowledged pages. One such exchange is a round. Repair only adds locations and never extends
// their lifetime. What it asks for follows from why it runs (blockmap_repair.go):
//
//	a first link            all locations: a snapshot; 16,384 if one of the two has just joined
//	a new backend           all locations of that backend
//	a gap, a further link   the locations used since the loss began
//	the end of a snapshot   the locations used since it began
//	routine                 16,384 locations, from a random peer about every ten seconds, or
//	                        every minute if the map is full
//
// A limited repair that finds a quarter missing is followed by a snapshot. A map is
// fetched only once. A new node is ready once it has the snapshot of a source,
// which is a peer that has the cluster's map, or has asked every peer.
//
// A node is also ready if no --join address answers, and after 5 s with the most recent part of the
// map.
//
// # Backends
//
// Frames name a backend by the key of its id, since its number differs between nodes. A backend's
// generation counts the losses of its cache. It travels with each run and as a fact, and the
// highest wins.
//
// # Concurrency
//
// Run owns and waits for all goroutines: membership, the links, tickLoop (periodic work, every 50
// ms), flushLoop, readiness, each Hooks.Run, and one worker for each [Mailbox] of each peer.
// Readers pass slow frames to those workers. A link's reader itself applies a delta of up to 4 KiB
// (smallDelta) if the peer's inbox is idle, so a reservation can wait behind such deltas, but not
// while a larger one or a page is applied.
//
// Reserve, Release and Learn run on the caller's goroutine. The first two read the [View] without a
// lock. The lock order is peerManager.mu, fallbackState.mu, ownership.mu, calls.mu, Peer.mu, the
// locks of announcements, and last the locks of the outbox, the ledger, the block map and the
// links.
//
// # Bounds
//
//   - 64 nodes (ledger.MaxHolders). Later ones serve alone until another node ends.
//   - A delta is flushed early at 32 KiB. Beyond 512 KiB runs are dropped and all peers are dirty.
//     A full lane of a link makes that peer dirty.
//   - 4 MiB of a peer's frames wait to be applied. More are dropped, counted and repaired later.
//   - 512 KiB of pages are in flight. A routine repair fetches at most 16,384 locations.
//   - A call to an owner has its 64 cheapest candidates. The owner refuses if its best score is
//     above a limit that the call names. After 12 such refusals, or when time runs out, a request
//     names no limit. A refusal because backends are full does not count, since it takes at least
//     one of them out of the candidates.
//   - 2 MiB of open announcements, and 4 MiB of each peer's.
//   - Without a link, gossip carries the hashes of about 25 MB of new prompt text a second from
//     each of three nodes.
//   - 256 departed peers are remembered, so that their return is no first link.
//
// # What is not promised
//
// While nodes disagree about the members, two of them may own a backend, and its load can be off
// for up to one lease. Both sides of a partition own and serve all backends; each sees only its
// own load and the engines' metrics. Repair can bring back a location that one node dropped, until
// it expires.
//
// A backend can get more requests than its limit while it has two owners, or while its owner does
// not answer. Without an answer, each other node may take the last slot: 11 requests on 8 slots
// with 4 nodes. In a partition, each side may fill the limit. A hanging node's requests keep their
// slots for as long as the engine's metrics show them, and without metrics until its lease ends.
package cluster
