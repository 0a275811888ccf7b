// Package feed keeps one source of the KV index in sync with one engine. It subscribes to the
// engine's KV cache events, recovers lost batches from the replay socket, detects restarts, and
// forgets blocks that it can't be sure of.
//
// Events come in numbered batches. A batch is live if the engine has just published it. A replay
// asks the engine for past batches again, of which it keeps the latest in a ring. The sink is that
// engine's part of the KV index, and a reset empties it.
//
// # Correctness
//
// A sink holds a subset of the blocks that the engine has announced and not removed, except during
// the time it takes to notice a loss. A lost batch may have removed any block, so a gap that can't
// be filled ends in Sink.Reset, and the feed starts over from the next batch. Status.Problem says
// when the sink holds less than the engine, and what would help.
//
// # The machine
//
// The type machine is a state machine that makes the decisions. It has no goroutine, no clock and
// no socket. Inputs: a connection up or down, a live batch, a replay's batch, end or failure, own
// losses, time. Outputs go through effects. Its modes:
//
//   - connecting: the event socket is down. What is known stays for DownAfter; then the source is
//     no longer live and holds nothing.
//   - replaying: live batches wait (at most MaxPending) for a replay. Each connection begins with a
//     replay that starts at the last applied batch. The same payload under that number means the
//     same process. Otherwise the source is reset, and a full replay is requested. A new source
//     asks from 0 and takes what the ring still has. A gap asks for what is missing.
//   - live: batches are applied as they come. Without a replay socket a connection begins here, and
//     anything but the next number after a reconnect is a restart.
//
// Status says "degraded" when the feed is live but could not get a replay that it needs. A replay
// is judged by consecutive sequence numbers, not by its end marker: the engine's socket drops
// messages for a slow reader, so after 500 or more batches the tail is requested again. One replay
// runs at a time, and is aborted after 3 s without a batch. The feed gives up after three in a row
// have been aborted, or after six that brought nothing in order (the last three with growing
// pauses). A useless replay starts a cool-down of 1 s, doubling to 30 s. Status reports a problem
// after 10 s of replaying. A batch that was published before the request and is missing from the
// response is lost. An unreadable batch is not requested again, since its bytes would be the same.
//
// The live stream may lag behind a replay; duplicates are skipped. Sequence numbers only grow on
// one connection, so a lower one means that the engine restarted behind a broker.
//
// One kind of restart goes unnoticed: there is no replay socket, and the new process's first batch
// has exactly the number that the old one would have used next. A caller that learns of a restart
// in another way calls Void.
//
// # The shell
//
// Run owns three kinds of goroutines and waits for all: zmtp's, which copy frames into the inbox
// and never wait; one that fetches a replay, while there is one; and the worker, Run itself, the
// only one that touches machine, decoder and sink. The inbox is bounded by MaxQueue bytes of live
// batches, beyond which they are dropped and the gap is filled by a replay, and by as many bytes of
// a replay, whose reader then waits. If several engines connect to a bound endpoint, only the
// newest connection is used, and Status.Problem reports messages from the others.
package feed
