// Package estimate holds the statistics that a node learns from the responses that it forwards: how long prompts and
// responses are, and how fast engines prefill and decode. The router decides which requests are valid samples for each
// statistic. A routing decision reads the estimates once, as a Snapshot.
//
// Lengths are in bytes of CBR, the canonical byte representation of a prompt, unless a name says tokens. A time "in
// bytes of prefill" is the number of prompt bytes that the model prefills in that time. A step is one decode iteration,
// in which an engine generates one token for each running request. A request's context is its prompt plus its output so
// far. A backend's slowness is the inverse of its relative speed. An ordinary backend is as fast as the model's fastest
// backends, and has a slowness of 1. Identifiers use the word "answer" for a response.
//
// Most estimates are exponential moving averages (https://en.wikipedia.org/wiki/Exponential_smoothing). All types are
// safe for concurrent use, read no clock, and are ready to use as zero values.
package estimate
