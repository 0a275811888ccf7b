// Package room decides whether an engine has capacity ("room") for a request under --max-active auto. The gateway and
// the simulator both use it. It has no clock and no lock of its own.
//
// An engine has three resources: KV memory, prefill and slots. Engine.Fits returns how many requests like a given one
// all three resources allow. A resource whose size is unknown allows any number. For low priorities, Pacing adds a
// fourth limit. Package kvca/router/queue/admission uses the result to admit queued requests.
//
// # Estimates and their correction
//
// To book a request is to add its Need to the load of the chosen engine. A Need is an estimate: the tenant's History
// forecasts the response, and Size.NeedOn converts the request into memory by the engine's Layout.
//
// About once a second, a Learner compares the booked total with a Reading, which is a sample of the engine's metrics.
// The gauges are the metrics of memory in use and of running and waiting sequences. They include foreign requests,
// which bypass the gateway. The Learner corrects each resource in both directions:
//
//	memory    learner.go   the ratio of the memory in use to the booked memory
//	          windows.go   the memory of sliding windows, which no engine reports
//	prefill   prefill.go   the prefill speed, which is raised until the engine falls behind
//	slots     slots.go     the number of sequences, which is raised until the engine has a lasting queue
//
// Each node has its own Learner for each engine. All nodes see the same metrics and bookings, so their estimates differ
// little. While requests are queued, the estimates of the scheduling node decide.
//
// `make admission` measures these rules on random fleets.
//
// # Headroom
//
// A request of the only tenant, or of the highest priority class, is admitted while any memory is free, even if it does
// not fit. The engine then starts it as soon as possible, as it would without a queue, and small requests can't starve
// it.
//
// Any other request must fit completely, and so must every request on an engine that FailsWhenFull. A request of a
// lower class must also leave a fraction of each resource free for higher classes. That fraction is the headroom. See
// Priority and limitsOf. Several end users count as several tenants, so that most of one user's backlog waits in the
// gateway.
//
// Shared prefixes stay in memory while requests come and go, so the headroom is a fraction of the remaining memory. A
// request with several choices may take slots from one engine's headroom while other engines leave as many slots free.
//
// For the only tenant and for the highest class, the limit on pending prefill applies only while the engine reports
// waiting requests. Such a request may also wait inside a full engine that has its prompt cached, while another engine
// has capacity. A lower class may exceed only the limit on prefill there, so that questions can follow a document that
// is still being computed. If there is only one tenant, an agent's request always fits on the engine that has its
// prompt cached.
//
// # Without --max-active
//
// Only the memory of an engine that FailsWhenFull counts then, and all requests have the priority Alone. See
// Engine.OnlyFailingMemory and Size.IsLenient.
//
// # Units
//
// Sizes are in bytes of the canonical byte representation (CBR) of a prompt. Fair shares and reserves count Units, of
// which a request holds its Engine.Share.
//
// A size is either a length (Need.Length, Need.Prefill) or an amount of memory (Need.Prompt, Need.Answer,
// Engine.Memory). Whole blocks and recurrent states make the memory larger than the length, and a shared prefix makes
// it smaller. So the two must never be compared, and a test looks for code that does.
//
// For example, a prompt has 300 tokens, on a model with linear attention, blocks of 1,000 tokens and a state of 3,000
// tokens. Its length and its prefill are 300, and its memory is 4,000. If it follows a document of 50,000 tokens that
// running requests already have, its memory is still 4,000, but its length is 50,300.
//
// # Limits
//
//   - Shares can miss the weights by 20 points until a batch's first long responses have ended. The memory of a
//     non-streaming request is estimated only once.
//   - Nodes report only an engine's longest shared prefixes to each other. They may count a shorter prefix's memory
//     twice, until the engine's metrics correct that.
//   - A shared prefix counts in full, although an engine shares only whole blocks. A request's memory can be too low by
//     up to one block.
//   - A sliding window is assumed to have 1,024 tokens. With a far longer window, long prompts are charged too little.
//   - An engine with several data-parallel ranks counts as one memory.
//   - Beside a request with more inputs than an engine has slots, a reserve keeps another whole engine free.
//   - An image that is far larger than its tenant's recent ones can overfill an engine that FailsWhenFull.
//   - Under --split always, the prefill engines limit a batch.
//   - If all responses are buffered tool calls, the prefill speed can be underestimated. That has cost up to 30 % of
//     the throughput.
//   - Without metrics, only a response's usage or a large first event shows that streams begin with hidden tokens. If
//     reasoning is hidden and streams report no usage, batches and competing users repeatedly wait for a few seconds.
package room
