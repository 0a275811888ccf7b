// Package listen sits between a socket and the HTTP server. It provides TLS with reloaded
// certificates, the PROXY protocol, a connection limit, detection of request smuggling, and a short
// path for the chunks of a stream.
//
// Stack them from the socket up:
//
//	l, err := net.Listen("tcp", address)
//	l = listen.ProxyProtocol(l, trusted, log)
//	l = listen.NewListener(l, listen.Config{TLS: certificates.Config(), MaxConnections: 1000})
//	listen.Attach(server)
//	server.Serve(l)
//
// # Data and ownership
//
// A TLS holds one immutable snapshot of its files and replaces it as a whole, so an error in one
// file changes nothing. Connections keep the snapshot they began with. Run polls the files in the
// caller's goroutine; no other goroutine is started by this package. A connection belongs to the
// server that accepted it; its PROXY header and its TLS handshake are read by the first method that
// needs them, so Accept never waits for a client. A Listener's lock guards the order in which its
// idle connections are closed.
//
// # Why not pires/go-proxyproto
//
// That library (v0.16.0) reads what nginx and Envoy send, but fails this package's tests:
//
//   - Its one deadline starts before the first byte. AWS's balancer sends the header only with the
//     client's first bytes, and a header that comes after the deadline is mistaken for the client's
//     text.
//   - It rejects a line of version 1 that arrives in pieces.
//   - In version 2 it rejects an unspecified family, and a balancer's own connection with an
//     unknown family. It accepts a header for UDP on a TCP connection.
//
// # Bounds
//
// A file may have 1 MiB. A PROXY header has to be complete within 5 s of its first byte, and takes
// at most 64 KiB, which its own length field bounds; a connection whose peer is not trusted holds
// 12 bytes until it is known to have none. Beyond MaxConnections, Accept closes the longest idle
// connection for a new one; while none is idle it holds the new one, and further clients wait in
// the kernel's queue.
//
// Logs name files, addresses, fingerprints and times of certificates, never keys.
package listen
