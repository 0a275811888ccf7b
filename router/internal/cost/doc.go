// Package cost prices the backends of one request. It is a pure function of an Input: it reads no clock,
// takes no lock and knows no Backend.
//
// A cost is the time that a placement adds to this request and to those beside it. Its unit is bytes of CBR:
// the bytes that the model prefills in that time. The cost is continuous, with no thresholds. A backend that
// holds the prefix wins until it is so much busier that computing the prefix elsewhere takes less.
//
// The cost is the sum of the rules in rules.go. No rule reads another's price, so their order does not matter.
package cost
