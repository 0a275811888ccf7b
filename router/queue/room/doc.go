// Package room says whether an engine has room for a request under --max-active auto. The gateway and the simulator both
// run it. It has no clock and no lock.
//
// An engine has three resources: KV memory, prefill and slots. Engine.Fits returns how many requests like a given one all
// three allow. Pacing adds a fourth, for lower priorities. Package kvca/router/queue/admission makes grants of that number. A resource that is
// unknown allows any number.
//
// # The engine has the last word
//
// A request's Need is an estimate. Its tenant's History forecasts it, and its Size is priced by the engine's Layout. A Learner
// compares the sum of those estimates with each Reading of the engine, and corrects each resource in both directions. Readings
// come about once a second, and have the engine's gauges: its metrics of memory in use, and of running and waiting sequences.
// Those include foreign requests, which bypass the gateway.
//
//	memory    learner.go   the ratio of the memory in use to the booked one
//	          windows.go   the memory of sliding windows, which no engine tells
//	prefill   prefill.go   the speed, which rises until the engine falls behind
//	slots     slots.go     the running sequences, which rise until the engine has a lasting queue
//
// Each node has its own Learner for each engine. They read the same metrics and the same bookings, so they differ little. While
// requests wait, that of the scheduling node decides.
//
// The target "make admission" judges these rules and their constants on random fleets.
//
// # Headroom
//
// A request of a lone tenant or of the first class enters while any memory is left, even if it does not fit. The engine then
// starts it at the first moment, as it would without a queue, and no large request is passed by small ones for good.
//
// Any other request must fit, and so must every request on an engine that FailsWhenFull. One of a later class also leaves a
// part of each resource to the earlier classes. See Priority.
//
// Shared prefixes stay in memory while requests come and go, so that part is of the remaining memory. Prefixes reduce it by
// half at most. Requests with several choices seldom fill an engine's slots evenly, so one may take slots of the headroom while
// other engines leave as many free. Several end users count as several tenants, so that most of a user's
// backlog waits in the gateway.
//
// For a lone tenant and the first class, the bound on prefill holds only while the engine shows waiting requests. Such a request
// may go to the full engine that has its prompt while another has room. A later class may exceed only the bound on prefill there,
// so that questions follow a document that is still being computed. A lone tenant's agent fits on the engine that has its prompt,
// even while all are full.
//
// # Without --max-active
//
// Only the memory of an engine that FailsWhenFull then counts, and all requests are Alone. See Engine.OnlyFailingMemory and Size.IsLenient.
//
// # Units
//
// Sizes are in bytes of CBR. Weights and reserves count Units, of which a request holds its Engine.Share.
//
// A size is either a length (Need.Length, Prefill) or memory (Need.Prompt, Answer, Engine.Memory). Whole blocks and states make the memory
// larger than the length, and a shared prefix smaller. So the two are never compared, and a test looks for code that does.
//
// Take a prompt of 300 tokens on a model with linear attention, blocks of 1,000 tokens and a state of 3,000. Its length is 300, as is its
// prefill, and its memory is 4,000. Behind a document of 50,000 tokens that running requests have, its memory is still 4,000, but its
// length is 50,300.
//
// # Limits
//
//   - Shares can miss the weights by 20 points until a batch's first long answers have ended. An unstreamed request is priced only once.
//   - Nodes tell each other only of an engine's longest shared prefixes. They may count a shorter prefix's memory twice, until the
//     engine's metrics correct that.
//   - A shared prefix counts in full, although an engine shares only its whole blocks. A request's memory can be too low by up to a block.
//   - A sliding window counts as 1,024 tokens long. With a far longer one, long prompts pay too little.
//   - An engine with several data-parallel ranks counts as one memory.
//   - Beside a request with more inputs than an engine has slots, a reserve keeps another whole engine free.
//   - A picture that is far larger than its tenant's recent ones can overfill an engine that FailsWhenFull.
//   - Under --split always, the prefill engines limit a batch.
//   - If all answers are buffered tool calls, the speed of prefill can be underestimated. That has cost up to 30 % of the throughput.
//   - Without metrics, only an answer's usage or a large first event shows that streams begin silently. If reasoning is hidden and
//     streams have no usage, batches and rival users wait for a few seconds again and again.
package room
