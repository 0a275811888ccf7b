// Package engine simulates an LLM inference server: what its prefix cache holds, how long its steps
// take, which requests wait.
//
// # The engine
//
// Engine is a state machine in virtual time, without a goroutine, a clock or I/O. The caller
// submits requests and passes in the current time. The engine runs every step that has ended by
// then and reports the results. Both the simulator, which runs hundreds of engines much faster than
// real time, and the HTTP server described below use this state machine.
//
// Inside the engine, a request is a seq (sequence). The pool is the KV cache on the GPU, and the
// tier is an offloaded KV cache in CPU memory. A block's hash covers all earlier blocks too, and a
// chain is the list of a prompt's block hashes. Some identifiers call such a hash a "name". The
// front end is the API server, in which a request spends Profile.Overhead before the scheduler sees
// it.
//
// A step is one iteration of the scheduler: each running sequence decodes one token, and the rest
// of the token budget goes to chunked prefill. Profile defines the cost of a step. The model
// follows vLLM in everything that affects routing:
//
//   - Only full blocks are cached, and a hit is a contiguous prefix of blocks. The last token of a
//     prompt is always computed, so a prompt of exactly n blocks hits at most n-1.
//   - Blocks of running requests are pinned. Released blocks are queued for eviction in reverse
//     order, so a chain loses its tail first. Blocks without reusable content are used up before
//     any cached block is evicted.
//   - A block's content can be hit as soon as the step that computes it begins. A response's blocks
//     are cached as they fill up, under the hashes in Request.OutputBlocks.
//   - The queue is first come, first served. A prompt starts when all its blocks fit, and a prompt
//     that does not fit holds up the rest of the queue. When decoding runs out of blocks, the most
//     recently admitted request is preempted and starts over at the head of the queue.
//
// It departs from vLLM in these ways:
//
//   - With full attention, a prompt takes all its blocks when it starts, not chunk by chunk.
//   - If the first queued request did not fit, it is retried when some request has left, not in
//     every step.
//   - If the same content is computed twice at once, only the first copy is cached, unless
//     KeepCopies was called.
//   - There is no swapping, and a sequence's cost depends only on its context length, not on the
//     kernel's tile size.
//   - With linear attention or a sliding window (attention.go), the cache differs, and steps still
//     cost what Profile says. A chunk of a prompt ends at each linear checkpoint, and need not end
//     with a block. Draft tokens need no states, and loading a state takes no time.
//
// The step time of a dense model grows mainly with the context lengths. The step time of a
// mixture-of-experts model also grows with the batch size, steeply at first (profile.go). With
// speculative decoding (Profile.Drafts), a step generates several tokens per sequence.
//
// While all sequences decode without drafts, steps differ only in the context lengths. The engine
// handles such steps together as one "run", whose end time has a closed form in whole nanoseconds.
// A run ends early when a request arrives or leaves. A test checks that runs give the same events,
// counters and cached blocks as single steps. The remaining CPU time goes mostly to the block
// table, so a simulation of many engines should use a BlockTokens as coarse as its trace, not the
// 16 of a real engine.
//
// # What the cache holds
//
// Watch makes the engine report changes to its cache: stored and removed blocks, in order, as one
// batch at the end of each step. A hit is not a change. Clear is reported with the next step,
// however late that comes. Restart reports nothing, like a new process. A watcher that applies the
// changes knows the cache's content, except for the current step's changes. It gets the block
// hashes, and the caller's own data about the request through Request.Ref. Without a watcher, no
// changes are collected.
//
// # The server
//
// Server puts an Engine behind vLLM's HTTP API. One goroutine runs the steps when they are due,
// with time multiplied by ServerConfig.Speedup. Handlers submit requests, wait for tokens, and
// cancel a request as soon as its client disconnects. The prompt goes through a chat template and a
// tokenizer with four bytes per token. Both are simple but keep the properties that matter to a
// cache: appending messages does not change earlier tokens, and a response that is repeated in the
// next prompt has the tokens with which it was generated. A response depends only on the prompt and
// the seed. It is decided before the first step, so the cache knows which blocks it will fill.
//
// A call is one HTTP request, and a job is one response that is being generated for it. Each
// data-parallel rank has a driver, which runs its Engine on the real clock, and records a job's
// progress in the job's ticket. The core is vLLM's engine process, behind its API server.
//
// With ServerConfig.Events, the server publishes KV events through package publish, as a real
// engine does: one batch per step, in the format of vLLM's current release. The events have the
// token IDs of the simulated tokenizer and, for blocks at the start of a prompt, the cache salt.
// Every model but the first is reported as a LoRA adapter. Block hashes are the engine's own 64-bit
// chained hashes, which are opaque to subscribers. Batches are sent between steps. The publisher's
// queues are bounded, so a slow subscriber misses batches and cannot delay the engine. The server
// owns the publisher: OpenEvents or Serve opens its sockets, and Close closes them.
//
// The render endpoints, /tokenize and return_token_ids return a request's tokens. The usage field
// reports how many of them were cached.
//
// A server may have several data-parallel ranks (rank.go), which may step together (lockstep.go),
// and a CPU tier (tier.go). It can sleep, pause, and abort its requests. Server.Stop imitates
// vLLM's behavior on SIGTERM or SIGKILL (stop.go). Some responses that a shutdown truncates look
// complete. With ServerConfig.MarkEnds, IsWhole detects them from their text.
//
// With ServerConfig.SGLang, the server imitates SGLang (sglang.go): its routes, API keys, metrics,
// /generate, and the error format of each API. The scheduler is still vLLM's.
//
// With ServerConfig.LlamaCpp, the server has llama.cpp's slots and metrics (server.go), and a
// shared context that fails all running requests when it overflows (engine.go).
//
// Request headers can set the response length and the number of image tokens (call.go), and select
// the Account to which the request is charged.
//
// With ServerConfig.Turns, a script in the user's message controls which tools the model calls
// (script.go), so that real agents can run sessions of several turns.
//
// Paths under /sim/ are for tests: inject failures (fail), inject faults into KV events or restart
// in place (events), make the health check fail (health), drop the cache (clear), change the models
// (model), and read the internal state (state).
//
// # Disaggregated prefill
//
// A disaggregated ("split") request consists of two requests, called legs. The prefill leg computes
// the prompt, and the decode leg fetches its KV cache and generates the response. vLLM keeps that
// cache under a lease, and SGLang pairs the legs by a bootstrap room number. Servers that share a
// Fabric accept legs through vLLM's NIXL connector (pull or push), its Mooncake connector, or
// SGLang's rooms (transfer.go). They are stricter than real engines. Where a real engine would
// respond wrongly, hang or crash, they reject the request and record a violation, which
// Fabric.Check returns to the test. A transfer always takes the time for the whole prompt, and
// leased blocks are not pinned in the prefill engine's cache.
//
// # Files
//
// The engine is in engine, schedule (steps), pool, tier, checkpoints and slots (caches), changes
// (cache change reports), profile, attention (layouts). The server is in server, driver (time),
// call and stream (HTTP), job (responses), tokens (tokenizer and template), a file per API sampling
// (shared by the APIs), script (scripted tool calls), events, faults, stop, metrics.
package engine
