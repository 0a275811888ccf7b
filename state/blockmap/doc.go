// Package blockmap knows which backend is believed to hold which block of the
// prompt cache: hash -> locations, each with an idle TTL. It is best effort: a
// wrong entry costs a slower response, never a wrong one.
//
// A location says that one backend holds one block, until its deadline. A chain is the block hashes
// of a prompt, from its root to its leaf, and a walk is the lookup of a chain. A backend's mirror
// is all its locations, bounded to the size of its cache. When it loses its cache, its generation
// grows and its locations are void. A block whose last location goes leaves a ghost, which explains
// later misses.
//
// # Data
//
// There is one kind of record, the entry, and it is a location. The first
// location of a block carries the block too (its hash, its parent, how many
// locations and children it has); further locations of that block are entries
// of their own that refer to it. So there are always as many entries as
// locations, removing any location frees exactly one entry, and no mix of
// workloads can strand memory in a pool of the other kind. An entry is 36 bytes
// and has 8 more in the index: 44 bytes a location, whether a block
// has one of them or a thousand.
//
// Blocks and locations are numbers of entries, with 0 for none. Each entry is on up to three lists:
//
//   - the locations of its block;
//   - the locations of its backend, least recently used first, which is the
//     order of deadlines too, but for what Merge found no position for nearby;
//   - the free list, when it is not in use.
//
// The index finds blocks by hash, and further locations by block and backend, so neither a refresh
// nor a removal searches through the holders of a popular block. Cache misses are most of the
// time here. Blocks learned together mostly lie in a row, so a walk looks beside the last block
// first, and asks the index only where a branch begins. There it loads what the next lookups need
// in one go (see index.go). Entries and buckets have no pointers; their memory is taken as the
// map fills, and is kept.
//
// An incarnation (inc in the code) holds a backend's locations between two calls of Void, which
// invalidates them all. Void marks it dead and queues it, in constant time; walks skip what is
// dead, and the memory comes back a piece at a time. A heap of incarnations by the deadline of
// their oldest location finds what is next to expire. Its keys are only corrected at the top.
//
// Tentative locations (routed, unanswered requests) are a separate, smaller radix tree with a lock
// of its own. It has whole chains for this node's requests, and suffixes for the requests of peers.
// Digest and Page never see it. Tentative locations carry their backend's generation, so Void does
// not have to find them; requests from before a void are still counted apart, so that each Unexpect
// finds its Expect.
//
// # Prefixes
//
// If a backend holds a block, it holds all blocks before it: Learn refreshes a chain from its leaf
// to its root, so eviction takes children before their parents. Two things follow. The holders of a
// block are among the holders of the block before, so where both have as many, they are the same
// backends: a walk visits the holders only where the number changes, and a system prompt of 64
// blocks on 1,000 backends costs 1,000 visits instead of 64,000. And the holders of the deepest
// block hold all before it.
//
//	system {a, b} -- question 1 {a} -- answer 1 {a}
//	             \-- question 2 {b}
//
// Here a walk to answer 1 reads the holders of that block and of system, and skips question 1,
// which has as many holders as the next block.
//
// Forget breaks this rule if another branch of the forgotten prefix stays. The parent is then
// marked incompletePrefix or, if it was removed, its child loses the link to it. Either way walks
// always visit it, so no holder is missed. The backend may still be believed to hold the gap while
// it holds blocks after it, until a refresh makes that true or they expire. A chain of more than 64
// blocks is learned in pieces from its end, so for some microseconds its end is known and its root
// is not. No walk sees that, since walks begin at the root.
//
// Peers send deltas, with blocks that were just used, and repairs, with blocks that this node may
// have missed. Merge keeps the rule where it can: a delta refreshes its known ancestors, and a
// repaired block never outlives its parent. If a run arrives without its prefix, the parent is
// marked in the same way. A block with an unknown parent, an orphan, is linked to it once a chain
// contains both. MergeLazily treats most turns of a long conversation as repairs, which leaves
// their ancestors untouched.
//
// Fan-out is the number of children present in the map, kept in the parent. A child knows its
// parent by entry and version, so a parent that went first is not mistaken for the block that has
// its entry now. The number saturates at 65,535. Expired children count until they are removed.
//
// # Concurrency
//
// Every method may be called from any goroutine. Walk, Recall, Digest, Page, Held, Depth and Stats
// take read locks, Age, Fill and Generation none. Learn, Merge, Forget, ForgetUnusedSince,
// SetMirror and RemoveExpired write, at most 64 locations (Learn and Merge: plus as many evictions
// and twice as many of the mirror) for each hold of a lock, then let readers in. Walk and Cursor
// values belong to one goroutine. Nothing here starts a goroutine or reads a clock: the owner calls
// RemoveExpired regularly, and at least every few days.
//
// # Time
//
// now is the monotonic time since the node's epoch, not negative. It is kept in ticks of 2^20 ns. A
// location ends up to two ticks early and never late. If two callers arrive in the opposite order
// of their clock readings, the later deadline counts for both.
//
// A location merged from another node has less than a full TTL left. Peers send its idle time, not
// its deadline, since clocks differ. Its position in the backend's list is searched for from both
// ends and next to its parent, 64 steps each; a snapshot arrives newest first and needs one step.
// If the search fails, it goes near the end that is closer in time, and the list is marked
// unsorted: a location may then be nearer to that end than its deadline warrants, and expiry and
// eviction reach some locations late. Two invariants still hold. A block's position is more recent
// than its descendants', or the block is marked. A heap key is never later than the deadline at the
// oldest end of its list. No location is used past its deadline.
//
// # What nodes compare
//
// Digest and Page skip the same locations: void ones, those not used within the horizon, and those
// that expire within five seconds. A digest is computed on demand, in one pass over the entries in
// memory order. Nodes with the same locations have equal digests, whatever the deadlines. Repair
// only inserts and never extends a deadline, or lifetimes would grow each time a location is passed
// on.
//
// # Bounds
//
//   - Locations (7/8 of MaxBytes): Learn, and Merge of a delta, first takes back
//     what is void, then evicts the soonest to expire of all backends. It needs
//     room for a whole piece, so up to 64 entries stay empty. Repair evicts
//     only what is older than the blocks that it brings.
//   - Tentative locations (1/8 of MaxBytes, 16 bytes each and 224 a chain): Expect records
//     nothing of the chain and says so.
//   - A mirror: the backend's least recently used locations go. Of a chain longer
//     than the mirror or the map, the beginning is kept.
//   - Incarnations (65,535, the dead ones with unreclaimed locations included):
//     Learn takes back a piece of the oldest dead one, and learns nothing if that
//     has freed none.
//   - A hold of the lock: 64 locations, as above. The heap's lazy keys can add
//     one correction for each backend refreshed since the last, a millisecond
//     if all 16,384 were. While the map fills, a location can make its shard of
//     the index double, which moves up to 1,024 entries.
//   - Beside MaxBytes: 40 bytes for each backend seen, in pages of 256, and 30 for
//     each incarnation, in chunks of 512; 4 MiB at worst. Ghosts of
//     dropped blocks have a fixed table of up to 4 MiB (see ghosts.go).
//
// # Adversaries
//
// The index relies on hashes that are uniform in their low 32 bits, as SipHash
// under a secret key is. A chain that repeats a block, or hashes made to
// collide, cost time or a wrong figure, and break nothing.
package blockmap
