// Package simtest runs tests in virtual time ([Test]) on an in-memory network with faults
// ([Network]), and bounds their waits ([Receive]). Only tests import it. A bubble is the group of
// goroutines that share one virtual clock, as in package testing/synctest.
//
// # Data
//
// A Network has Hosts. Each has a name and an address in 10.0.0.0/16, and can be dialed by either.
// A host has memberlist transports and listeners. Packets stand for UDP, which gossip uses, and
// streams for TCP. A stream has one pipe for each direction. A pipe is a queue of segments, each
// with its time of arrival.
//
// # Concurrency
//
// The network starts no goroutine, and one mutex guards all of it. Goroutines release the mutex and
// wait on channels, so that virtual time can advance. Timers deliver delayed packets.
//
// # Bounds
//
//   - A pipe holds 64 KiB. Further writes block.
//   - A port holds 1,024 packets. Further packets are dropped, as by a kernel.
//   - A listener has a backlog of 4,096 connections. Further dials are refused.
//
// # Differences from a real network
//
// The same seed gives the same faults only if goroutines are scheduled in the same order. A stream
// loses no data: it stalls during a partition, and continues afterwards. A peer sees a connection
// reset as soon as the two hosts can reach each other.
//
// Pausing a host blocks its reads, writes and dials, and delays its packets in both directions,
// until Resume. Its goroutines can't be stopped, so a paused node may declare its peers dead. A
// process that was really stopped would only be late.
//
// Virtual time stops when the test function returns. Sleep for a few seconds at its end, so that
// memberlist can finish.
//
// # The real libzmq
//
// [StartZMQ] runs small Python scripts on the real library, to test that it understands KVCA's side
// of the protocol. The test reads a script's output with Line, and writes to its standard input
// with Say. The script is killed when the test ends.
package simtest
