// Package publish implements the KV event sockets of a simulated engine, like vLLM's ZeroMQ
// publisher: a PUB socket that numbers batches from 0, and a ROUTER socket that replays recent
// batches.
//
// # Wire format
//
// A batch is sent as [topic, sequence number in 8 bytes big endian, payload]. A replay is requested
// with [empty, first number]. The reply is [empty, topic, number, payload] for each retained batch,
// and then [empty, empty, ff × 8, empty]. In the older format (Config.OldReplay), both lack the
// topic. A request in any other format gets no reply.
//
// Tests can inject faults into the next batches or replays: a batch that is lost, lost even for
// replays, duplicated or reordered, and a replay that stops early. Restart simulates a new engine
// at the same address.
//
// # Concurrency
//
// New starts a goroutine for each socket, and one or two for each connection. Close ends them all
// and waits for them. One mutex guards the sequence numbers, the ring buffer, the faults and the
// list of subscribers. Each subscriber's own mutex guards its queue, and is acquired second.
//
// # Bounds
//
// The limits of the ring buffer (Buffer) and of each subscriber's queue (Queue) count batches. A
// payload is stored only once, however many queues hold it. A subscriber whose queue is full misses
// batches, as with libzmq. A socket accepts 64 connections, and closes further ones at once. Only
// one replay is sent at a time, and the others wait.
//
// # Encoding
//
// [AppendBatch] encodes batches of KV cache events as engines do, for simulated engines and for
// tests of the decoder.
package publish
