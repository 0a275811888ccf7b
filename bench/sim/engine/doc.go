// Package engine simulates an LLM inference server: what its prefix cache holds, how long its steps
// take, which requests wait.
//
// # The engine
//
// Engine is a state machine in virtual time, without goroutine, clock or I/O. The caller submits requests and says what time it
// is; the engine takes every step that has ended by then and reports what came of it. The same state machine serves the
// simulator, which runs hundreds of engines much faster than time passes, and the HTTP shell below.
//
// Inside the engine a request is a seq. The pool is the KV cache on the GPU. A block's name is its hash, which covers all blocks
// before it, and a chain is the names of one prompt. The front end is the API server, in which a request spends Profile.Overhead
// before the scheduler sees it.
//
// A step is what a real engine does between two looks at its queue: each running sequence decodes one token, and what is left of
// the token budget goes to prompts, in chunks. Profile gives its cost. The model follows vLLM where routing can tell the
// difference:
//
//   - Only full blocks are cached. A hit is a contiguous prefix of them, and the last token of a prompt is computed always, so a
//     prompt of exactly n blocks hits at most n-1.
//   - Blocks of running requests are pinned. Released ones queue for eviction last block first, so a chain loses its tail first.
//     Blocks without reusable content are used up before any content is evicted.
//   - A block's content can be hit as soon as the step that computes it begins. An answer's blocks are cached as they fill up,
//     under the names that the request gave for them (Request.OutputBlocks).
//   - The queue is first come, first served. A prompt starts when all its blocks fit; one that does not fit blocks those behind
//     it. When decoding runs out of blocks, the request admitted last loses its own and starts over at the head of the queue.
//
// It departs from vLLM in these ways:
//
//   - With full attention, a prompt takes all its blocks when it starts, not chunk by chunk.
//   - A head of the queue that did not fit is looked at again when some request has left, not in every step.
//   - If the same content is computed twice at once, only the first copy has a name, unless KeepCopies says otherwise.
//   - There is no swapping, and a sequence costs what its context costs, whatever the kernel's tiles.
//   - With linear attention or a sliding window (attention.go), the cache differs, and steps still cost what Profile says. A chunk of a
//     prompt ends at each linear checkpoint, and need not end with a block. Drafts take no states, and loading a state takes no time.
//
// A step of a dense model grows mainly with its contexts. A step of a mixture of experts also grows with its sequences, steeply at
// first (profile.go). With Profile.Drafts a step writes several tokens of each sequence.
//
// While everything only decodes, without drafts, steps differ in nothing but the length of the contexts. Such a run is taken
// as one, whose end has a closed form in whole nanoseconds, and cut short when a request arrives or leaves. A test holds that this
// changes no event, counter or cached block against taking steps one by one. What then costs time is the table of blocks: a
// simulation of many engines should use a BlockTokens as coarse as its trace, not the 16 of a real engine.
//
// # What the cache holds
//
// Watch has the engine tell what changes in its cache: runs of blocks stored and blocks removed, in
// order, all of a step together when the step ends. A hit changes nothing. What Clear drops is told
// with the next step, however late that comes; Restart tells nothing, as a new process would. A
// watcher that follows the changes knows the cache but for the step that is running. In virtual
// time an observer gets the names of blocks, and through Request.Ref whatever else it knows of the
// request. Without one nothing is collected.
//
// # The server
//
// Server puts an Engine behind the HTTP API of vLLM's server. One goroutine takes the steps as they fall due, with time
// multiplied by ServerConfig.Speedup; handlers enter requests, wait for tokens, and withdraw a request at once when its client
// leaves. The text of the prompt goes through a chat template and a tokenizer of four bytes a token; both are simple, and both keep
// what matters to a cache: appending messages leaves earlier tokens alone, and an answer that comes back in the next prompt has
// the tokens with which it was generated. The answer depends on the prompt and the seed only. It is decided before the first
// step, so the cache knows which blocks it will fill.
//
// A call is one HTTP request, and a job is one answer that is being generated for it. Each data-parallel rank has a driver, which
// runs its Engine on the real clock, and leaves a job's progress in the job's ticket. The core is vLLM's engine process, behind its
// API server.
//
// With ServerConfig.Events it publishes the changes as a real engine does, through package publish:
// one batch a step, in the form of vLLM's current release, with the ids of the simulated
// tokenizer, the cache salt of a run that begins a prompt, and each model but the first as an
// adapter. Block names are the engine's own 64-bit chain, which means nothing to others. Batches go
// out while the engine is at rest; the publisher's queues are bounded and a subscriber that does
// not keep up misses some, so no subscriber can delay the engine. The server owns the publisher:
// OpenEvents or Serve opens its sockets, Close ends them.
//
// What a request's tokens are is answered by the render endpoints, /tokenize and return_token_ids, and what of them was cached by
// the usage.
//
// A server may have several data-parallel ranks (rank.go), which may step together (lockstep.go),
// and a CPU tier (tier.go). It can sleep, pause, and abort its requests. Server.Stop ends it as
// vLLM ends at SIGTERM or SIGKILL (stop.go). Some of those ends look like the ends of whole
// answers: with ServerConfig.MarkEnds, IsWhole tells them apart by the text.
//
// With ServerConfig.SGLang it plays that engine (sglang.go): its routes and keys, its metrics, /generate,
// and the forms of its errors on each API. The scheduler stays vLLM's.
//
// With ServerConfig.LlamaCpp it has that engine's slots and metrics (server.go), and a context that fails all running requests
// when it overflows (engine.go).
//
// A request's headers can set its answer's length and its pictures' tokens (call.go), and name the owner in whose Account it counts.
//
// With ServerConfig.Turns a user's text can order what the model does (script.go): so agents run through sessions of several turns.
//
// Paths under /sim/ are for tests: order failures (fail), disturb events or restart in place (events), make the health check fail
// (health), drop the cache (clear), change the models (model), look inside (state).
//
// # Split requests
//
// A split request has two legs: one computes the prompt, and the other fetches its KV cache and writes the answer. vLLM keeps that cache
// under a lease, and SGLang's legs meet in a room. Servers that share a Fabric take such legs: by vLLM's NIXL connector, pull or push, by
// its Mooncake connector, or by SGLang's rooms (transfer.go). They are stricter than real engines. Where those would answer wrongly, hang
// or die, these refuse the request and record a violation, which Fabric.Check returns to the test. A transfer takes the time of the whole
// prompt, and leased blocks are not pinned in the prefill engine's cache.
//
// # Files
//
// Of the engine: engine, schedule (steps), pool, tier, checkpoints and slots (caches), changes (what they report), profile,
// attention (layouts). Of the server: server, driver (time), call and stream (HTTP), job (answers), tokens (tokenizer and
// template), a file per API with sampling for what they share, script (orders in the text), events, faults, stop, metrics.
package engine
