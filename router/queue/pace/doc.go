// Package pace keeps the streams of a higher priority quick beside work of a lower one, under --max-active auto. It has no clock
// and no lock. Sizes are in bytes of CBR. The target "make admission" judges the constants.
//
// A token takes one step of its engine, and a part of the stalls in which the engine computes prompts. A Timer measures both: the
// median time of a stream's tokens is the step, and the rest of their mean is stalls. No formula says how a step grows with its load.
//
// A step writes one token of each running answer. The idle step is its time without lower priorities, and the goal is the time that a
// token may take. A level is the index of a priority, 0 for the highest. A Pacer learns in readings, which come about once a second.
//
// Say a chat's token takes 10 ms alone, so its goal is the least one, 25 ms. Beside 18 sequences of a batch, a step takes 20 ms.
//
//   - Those sequences add 10 ms, and 15 ms are allowed. So the Pacer lets about 1.5 times as many run, and measures again (steps.go).
//   - The step leaves 5 of 25 ms, or 20 % of the time, for prompts. If 100 kB of prompts have stalled the streams for one second, the
//     batch may start 20 kB a second (stalls.go).
//
// Whatever the step does not explain counts as a stall, so a step that is measured too short still meets the goal. Where the goal
// rests on the time alone, lower priorities leave the engine once, so that this time can be measured. Their prompts stop
// with the first stream, and start again at the speed that the engine has proven.
//
// An engine with one stream loses as much throughput as an engine with many, so streams gather on few engines (gather.go). Each node
// has a Pacer for each engine (lockstep.go). All read the sums of ledger.Work, so they come to the same results.
//
// # Limits
//
//   - Long conversations that need more than 25 % of the fleet's caches lose hits beside a batch.
//   - How fast prompts replace a cache is judged by their length. On a hybrid model their checkpoints take room too, so a batch of short
//     prompts can evict a paused conversation.
//   - An engine that hangs stalls all streams that have gathered on it. New ones go elsewhere once several have been silent for a few
//     seconds, and nothing else shows that the engine works.
//   - Where an event has many tokens, they are estimated from its text. Under speculative decoding, the batch is throttled too much
//     until the usage of a few answers has corrected that.
//   - A stream that consists of one buffered tool call gives no time per token.
package pace
