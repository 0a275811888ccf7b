// Package ledger books the load of backends: how much prefill work and how many active requests
// this node has promised to each, and what it knows of other nodes' promises. Prompts are measured
// in bytes of CBR, their canonical byte representation.
//
// Reserve chooses the candidate that costs least and adds the request's load to
// it in one critical section, so that among a thousand requests that arrive at once
// no two see the same idle backend. Prefilled releases the novel-block load,
// Release releases whatever is left. Both may be called any number of times, in
// any order, before or after Reserve: each id is booked at most once for its
// holder and released at most once, so no counter goes below zero and none
// leaks.
//
// A candidate with MaxActive is full once its view and its Bypass have that many active requests.
// It then scores +Inf, and Reserve books nothing on it. Adopt and Replace know no limit, since they
// record requests that already run.
//
// # Holders
//
// A hold is one live reservation. It belongs to the node that routed the request: Self, or a peer
// for which this node granted it as the owner of the backend. Self is the authority on its own
// holds, wherever they were granted; what is booked for a peer is what this node knows of that
// peer's. A holder's calls touch its own holds and no others.
//
// # Views
//
// Choices are based on views. A backend's view is what Self holds plus what other nodes hold. What
// other nodes hold depends on this node's role:
//
//	Owner     what it granted to peers
//	Learning  the greater of that and what the peers reported: holds that the
//	          owner before granted are still to be re-asserted (see AwaitHolds)
//	Follower  what the owner said with its last answer (a note), for as long
//	          as two epochs; else what the peers reported
//
// Each epoch, a peer broadcasts the subtotal of its own holds per backend; SetPeerLoad replaces the
// previous one. A note is the owner's figure for the load of all other nodes (Others). It excludes
// this node's holds, so it stays right while those come and go. A view is updated whenever one of
// its parts changes.
//
// # Batches
//
// The contexts of a backend's requests slow its steps. JoinBatch books one with a hold of Self, and
// peers report theirs with their subtotals. Choosing does not read them: the routing node prices
// them into the candidates' costs, so an owner need not know of them. The same goes for KV memory
// (SetMemory), which the routing node turns into each candidate's MaxActive.
//
// # Healing
//
// Messages about holds may be lost, doubled and reordered; three rules heal that.
// Sets are replaced: Replace puts a holder's full set in the place of what is
// booked for it, it adds nothing. Releases are remembered: whatever would book an
// id after its release (a late Reserve, Adopt or Replace) books nothing. Leases
// end: Drop forgets all that was granted to a peer and reported by it. A Replace that
// overtakes, or is overtaken by, a Reserve of the same holder can drop that hold
// until the next Replace; ids whose grant is on its way are therefore named as
// pending.
//
// Reset gives a number to another backend. Holds of the previous backend carry an older
// incarnation: they count for nothing, are never listed, and their release is harmless. Adopt books
// such a hold again.
//
// # Bounds
//
//   - Holds: MaxHeld of this node, and again MaxHeld of all peers together, about
//     100 bytes each. Beyond that Reserve still chooses but books nothing and says
//     so; Adopt and Replace leave out what has no room.
//   - Tables: a row, a view and a batch per backend seen (720 bytes), and for each of at most
//     MaxHolders two loads and a batch per backend seen (48 bytes), grown when needed: 62 MB with
//     64 nodes and 16,384 backends. Memory, where it is booked, adds 280 bytes for each holder and
//     backend. Drop frees a peer's.
//   - Released ids: two generations of releasedPerGeneration, which is how long a booking
//     may come later than its release and still book nothing.
//   - Values: what a peer claims of one hold or one subtotal is cut to a range in
//     which no sum can overflow.
//
// # Locking
//
// One mutex guards everything, and there are no goroutines. It is held for one
// pass at most: over the candidates (1,000 take about three microseconds), over
// one holder's holds, or over the backends. Replace takes holds over in pieces.
package ledger
