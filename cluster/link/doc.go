// Package link connects this node with each of its peers: one framed TCP
// connection a pair, three lanes, heartbeats and a lease.
//
// A frame is a length (u32, little endian, of what follows, at most 1 MiB), a
// kind (u8) and a body. Kinds from 0xF0 on are the link's own; all others go to
// the Handler as they are, which skips those that it does not know. That is how
// a newer node may speak to an older one.
//
// Frames wait in three lanes by urgency, and keep their order only within a lane. A target is a
// node that membership reports as live. Its link is confirmed once membership knows the process at
// the other end, which a boot number identifies.
//
// A handshake has three steps: the dialler's hello, the listener's hello and verdict, and the
// dialler's verdict. The dialler goes first, so the listener reveals nothing to a client that does
// not speak the protocol. Both sides check the other's hello, and a refusal carries its reason.
//
// An agent is a process beside an engine that streams its KV cache events to a node. It is no
// member. It dials like a node, marks its role in its hello, and proves that it has its token: an
// HMAC over both sides' nonces and the TLS channel binding. The node proves the same, so an agent
// never streams to an impostor. An agent's frames go to Config.Agents. Call is the agent's side.
//
// Links.Run owns all goroutines and waits for them. Each link has three: the reader calls the
// Handler, the writer writes what a sender could not write at once, and the heartbeat sends pings
// and enforces the lease. One more goroutine accepts, and one dials each target whose name sorts
// after this node's.
//
// These are bounded: the bytes queued in each lane (Send drops the frame and returns false), a
// frame (1 MiB), pending handshakes, links of nodes unknown to membership (16, for a few seconds
// each), and agents (256). Reads time out after Lease, writes after writeTimeout, handshakes after
// handshakeTimeout.
package link
