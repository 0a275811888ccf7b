// Package estimate holds what a node learns from the answers that it forwards: how long prompts and answers
// are, and how fast engines compute them. The router decides which requests measure what, and a decision
// reads one Snapshot.
//
// Lengths are bytes of CBR unless a name says tokens. A time "in bytes of prefill" is the prompt that the model computes in that
// time. A backend's slowness is 1 over its relative speed, so 1 is ordinary. All types are safe for concurrent use, read no
// clock, and are ready as zero values.
package estimate
