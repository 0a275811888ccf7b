// Package cost prices the backends of one request. It is a pure function of an Input: it reads no clock,
// takes no lock and knows no Backend.
//
// A cost is the time that a placement adds to this request and to those beside it. Its unit is bytes of CBR:
// the bytes that the model prefills in that time. The cost is continuous, with no thresholds. A backend that
// holds the prefix wins until it is so much busier that computing the prefix elsewhere takes less.
//
// The cost is the sum of the rules in rules.go. No rule reads another's price, so their order does not matter.
//
// # What the rules read
//
// An Input has a Candidate for each backend. Take a prompt of 10,000 bytes, and a candidate that has cached the first 8,000. That
// is its Held, and the other 2,000 bytes are novel. The request also waits for Queued, the novel bytes that the backend has yet
// to compute for others. Both take twice as long at a Slowness of 2. The engine then writes one token of each running answer in a
// step, so the request and its neighbors slow each other.
//
// Further rules price what the choice costs the later turns of sessions. A session's home is the backend of its last turn, or
// else of its parent's. A backend's residents are the other sessions whose last turn ran there, and they fade while they idle. An
// agent is a session that is expected to go on.
//
// # Add a rule
//
// Look first whether an existing rule is wrong, and repair that. Otherwise:
//
//  1. Write one function that adds a price to each candidate. If it needs a new fact, add that to Input, and read it in
//     Offer.readInput of package policy.
//  2. Give the function one row in the table of rules.
//  3. Name its workload in the study "rules" of package bench/lab/study, and run "go run ./bench/lab/run study -only rules". The rule stays if
//     that workload is clearly worse without it: by 2 % in the mean, or by 5 % in a p99.
package cost
