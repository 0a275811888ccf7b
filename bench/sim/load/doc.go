// Package load drives a gateway from the client's side.
//
// [Closed] is the load generator, and [Requests] defines what it sends. [Hold] and [Leave] are
// single clients that never read their response to its end.
//
// The package speaks HTTP/1.1 over its own connections, with requests that are built beforehand.
// The generator must be cheap because it shares the machine's cores with what it measures, and a
// client that disconnects in the middle of its upload needs the raw connection anyway.
//
// # Fake backends
//
// A [FakeFleet] serves a backend that costs as little as possible, so that what a
// benchmark measures is the gateway in front of it.
//
// A fake backend responds to /v1/chat/completions at once or after a fixed delay, with about 1 kB
// or with a stream of a fixed number of chunks. It also serves the few paths by which gateways
// monitor an engine. Its responses are built once, and only the usage differs. It imitates a prefix
// cache just well enough that a gateway which compares its prediction with
// usage.prompt_tokens_details isn't misled: a body seen before counts as cached, and so do a
// conversation's earlier turns and a shared start of the prompt.
//
// SetGarbage makes a backend send several kinds of faulty responses to chats and embeddings, while
// its health check still passes.
//
// A FakeFleet is several such backends in one process. /fake/stats lists their requests. Requests
// are identified by a marker in the text of their last message, [[conv=17 turn=3]], since some
// gateways drop headers and fields that they don't know.
package load
