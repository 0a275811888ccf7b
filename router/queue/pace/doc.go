// Package pace protects the inter-token latency of high-priority streams under --max-active auto, by throttling lower
// priorities on the same engine. It has no clock and no lock of its own. Sizes are in bytes of the canonical byte
// representation (CBR) of a prompt.
//
// # Example
//
// A step is one iteration of an engine, which generates one token for each running response. A stall is the extra time
// in which the engine computes prompts. So a token takes one step, plus its share of the stalls. A Timer measures both:
// the median time of a stream's tokens is the step, and the rest of their mean is stalls.
//
// Suppose that a chat's token takes 10 ms on an otherwise empty engine. That is the idle step. The goal is the time
// that a token may take, here the minimum of 25 ms. Beside 18 sequences of a batch, a step takes 20 ms.
//
//   - Those sequences add 10 ms, and 15 ms are allowed. So the Pacer lets about 1.5 times as many run, and measures
//     again (steps.go).
//   - The step leaves 5 of the 25 ms, or 20 % of the time, for prompts. That fraction of the time is called a duty. If
//     100 kB of prompts have stalled the streams for one second, the batch may start 20 kB per second (stalls.go). A
//     token bucket enforces that rate.
//
// A Pacer is a feedback controller, and assumes no formula for how a step grows with the load. It learns about once a
// second, which is called a reading. Any time that the step does not explain counts as a stall, so the goal is met even
// if the step is underestimated. If the goal depends on the idle step, lower priorities are drained from the engine
// once to measure it.
//
// A level is the index of a priority in ledger.Work, with 0 for the highest. Each node has a Pacer for each engine
// (lockstep.go). All nodes read the same sums of ledger.Work, so they reach the same results.
//
// An engine with one stream loses as much batch throughput as an engine with many. So streams are gathered on few
// engines (gather.go).
//
// `make admission` measures these rules on random fleets.
//
// # Limits
//
//   - Long conversations that need more than 25 % of the fleet's caches lose cache hits beside a batch.
//   - The rate at which prompts replace a cache is estimated from their length. On a hybrid model their checkpoints
//     take memory too, so a batch of short prompts can evict a paused conversation.
//   - An engine that hangs stalls all streams that were gathered on it. New streams go elsewhere once several have been
//     silent for a few seconds, and nothing else shows that the engine works.
//   - If an event has many tokens, their number is estimated from its text. With speculative decoding, the batch is
//     throttled too much until the usage of a few responses has corrected that estimate.
//   - A stream that consists of one buffered tool call gives no time per token.
//   - Only streams with a single choice are protected.
//   - Priority classes between the highest and the lowest can slow down each other's tokens.
//   - The goal applies to the mean over many tokens. Tokens can take about twice as long while a
//     batch starts, or after an engine fails.
//   - If the engine can't achieve the goal, the batch keeps about 10 % of each engine that has
//     streams.
//   - A batch stays throttled for up to three minutes between the messages of a long conversation,
//     so that it does not evict that conversation.
//   - On an engine without metrics, one late first token can throttle a batch for up to a minute.
//   - If data-parallel ranks behind one URL run their steps together, each prefill of a batch
//     stalls all of them.
package pace
