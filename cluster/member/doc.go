// Package member tracks the nodes of the cluster by gossip (hashicorp/memberlist), and spreads
// facts: small last-writer-wins entries that every node should know. It also carries an [Update]
// to a member whose link is down. Both are MessagePack (codec.go).
//
// # Data
//
// The memberList has every known node, and keeps dead and departed ones for ten minutes. The Table
// holds the facts. Both are plain state without a clock. Members guards them with one mutex, under
// which it calls nothing else.
//
// # Admission
//
// Each node describes itself in its Meta, and checks every other node by the same symmetric rule
// (checkCompatible): cluster name, protocol, hash key and block size. Packets carry the cluster's
// name as a label, which labelTransport checks before memberlist sees them. Every refusal is
// counted, and logged once for each peer and text. Status reports the current ones (admit.go).
//
// At most MaxMembers nodes are active (events.go). Gossip tracks up to 256; those that started last
// wait, and serve alone. Every node computes the same waiting set from the member list, so the
// limit needs no messages.
//
// # Joining
//
// A round resolves the join addresses, adds the members lost in the last ten minutes, removes the
// live ones, and contacts up to three at random, in parallel. Rounds never stop, so a partition
// heals by itself. Their interval, with a jitter of half, is:
//
//   - 15 s normally;
//   - 3 s while a node is missing (1 s, 2 s, 3 s while this node is alone);
//   - 1 s while peers list this node at another address, and for three rounds after a change. These
//     rounds also exchange state with a live member, because gossip alone misses about one node in
//     a hundred.
//
// Any node may answer at a join address. At a member's address only that member may: each exchange
// begins with a check of its name, and a lost member gets no gossip until it sends something
// (identity_transport.go).
//
// A crashed node's name may move to another address 5 s after its death is known; a
// node that left may return anywhere at once.
//
// # Goroutines
//
// New starts memberlist's goroutines and two for the transport. Run calls OnChange and OnFact
// itself, and owns the joiner. All have ended when Run returns, except a probe of memberlist, which
// lasts up to two seconds and touches only its own memory. Delegates run under memberlist's node
// lock, so they only update the list or enqueue work.
//
// # Bounds
//
// 256 members, including waiting ones. 65,536 facts with 8 MiB of strings. 1,024 incoming messages
// of 1,200 bytes and 4,096 outgoing facts are queued; more are dropped and counted. 64 inbound
// streams of 4 MiB. Without gossip keys, any host that knows the cluster's name can claim anything.
package member
