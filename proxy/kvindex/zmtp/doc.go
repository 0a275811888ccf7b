// Package zmtp speaks ZMTP 3.1, the wire protocol of ZeroMQ sockets, with the NULL mechanism.
// Engines use it to publish their cache events and to serve replays.
//
// A SUB socket (Subscribe) connects to one publisher, or binds and lets up to 16 publishers
// connect. Dial makes one DEALER connection. Accept and Dial also play the server's role (PUB,
// ROUTER), for simulated engines.
//
// libzmq would need cgo. Reading KV events takes only a small part of the protocol, and needs
// limits on the sizes of messages.
//
// # The wire protocol
//
// Both sides send a greeting of 64 bytes and a READY command with their socket type. Then they send
// frames: flags, length (1 byte, or 8), body. A message is one frame or more. A command may come
// between any two frames, even within a message. Peers of 3.0 and 3.1 are treated alike. A
// subscription is sent as a message (0x01 and the topic), which both accept. It is received in that
// form even if the peer sent it as 3.1's command. Unknown commands are skipped. An ERROR command
// ends the connection with its reason.
//
// # Ownership
//
// Subscribe runs on its caller's goroutine: it dials, shakes hands, reads and calls the Handler.
// With Bind it has one goroutine more for each publisher, and waits for them. Heartbeats need no
// goroutine: a read waits no longer than one interval and sends the PING that is due. Whatever ends
// the context closes the socket during the read.
//
// A broken connection is always redialed, after a jittered pause of 50 ms, growing to 2 s. What was
// published meanwhile is lost: a handler that needs it asks for a replay when Connected is called.
//
// # Bounds
//
// Config bounds a frame and a message. A message has at most 8 parts, and a command 64 KiB. A
// length is checked before anything is allocated for it, and memory then grows only as bytes
// arrive. Between messages a connection keeps at most 1 MiB, and 32 KiB of read buffer. A connect,
// a handshake and a write take no longer than 5 s each. A peer that falls silent within a message,
// or that has answered PINGs before, is dropped after three intervals. A peer that never answers
// them is left to TCP keep-alive (25 s).
package zmtp
