// Package simtest runs tests in virtual time ([Test]) on an in-memory network with faults
// ([Network]), and bounds their waits ([Receive]). Only tests import it.
//
// # Data
//
// A Network has Hosts, each with a name and an address of 10.0.0.0/16; either is dialled. A host has ports: memberlist transports
// and listeners. Packets stand for UDP, which gossip uses, and streams for TCP. A stream is two pipes, one a direction, each a
// queue of segments that carry when they arrive.
//
// # Who owns what
//
// The package starts no goroutine. One mutex guards a whole network; goroutines wait on channels,
// with the mutex released, so that a bubble's time moves on. Packets that are delayed are delivered
// by timers.
//
// # Bounds
//
// 64 KiB a direction of a stream, after which writes block; 1,024 packets a port,
// beyond which they are dropped as a kernel does; 4,096 connections that wait to be
// accepted, beyond which dials are refused.
//
// # What is simplified
//
// Faults follow from the seed as far as scheduling is the same. A stream loses nothing: in a
// partition it stalls, and goes on where it healed. A reset is seen at once where the hosts reach
// each other, else when they do again. Pausing a host blocks its reads, writes and dials and keeps
// its packets, both ways, until Resume; the process that was paused keeps running, since its
// goroutines can't be stopped: it may find the others dead, where a stopped one would only be late.
//
// Time stops when a bubble's main function returns, so sleep a few seconds at its end to let
// memberlist finish.
//
// # The real libzmq
//
// [StartZMQ] runs small Python scripts on the real library, for tests that ask
// whether our side of the wire is understood. Only tests import it.
//
// A script talks with its test in lines: what it prints is read with Line, what it
// reads from its standard input is sent with Say. It is killed with the test.
package simtest
