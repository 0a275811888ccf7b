// Package pace keeps the streams of a higher priority quick beside work of a lower one, under --max-active auto. It has no clock
// and no lock.
//
// A token takes one step of its engine, and the stalls in which the engine computes prompts:
//
//	time per token = step / (1 - the part of the time in prefill)
//
// The step grows with the contexts of all running sequences. Both parts are measured on the running streams themselves. A Timer
// gives the mean time between a stream's events, and their median, which is the step. A Pacer learns from those how the step
// grows (steps.go), and how long a byte of prefill stalls the streams. It then allows lower priorities as many contexts and as
// much prefill as keep the goal. Whatever slows the streams beyond the step counts as a stall, so an error of either estimate
// does not move the result.
//
// An engine with one stream loses as much throughput as an engine with many. So the streams gather on few engines (gather.go).
//
// Each node has a Pacer for each engine. They all read the sums of ledger.Work, so they come to the same results.
//
// Times are those between two events of a stream. Where an event has several tokens, the caller scales a stated goal. Sizes are
// in bytes of CBR. The target "make admission" judges the constants.
package pace
