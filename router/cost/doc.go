// Package cost computes what it would cost to route one request to each of its candidate backends. The cost is a pure
// function of an Input: the package reads no clock, takes no lock and does not access the backends.
//
// A cost is the time that a routing choice adds to this request and to the other requests on the backend. Its unit is
// bytes of prefill: a time is expressed as the number of prompt bytes that the model prefills in that time. At 40,000
// bytes per second, for example, a wait of 0.5 seconds costs 20,000. Prompt lengths are bytes of CBR, the canonical
// byte representation of a prompt.
//
// There is no load threshold at which routing stops following the cache. A backend that has the prefix cached wins
// until it is so much busier that prefilling the prefix elsewhere takes less time.
//
// The cost is the sum of the rules in rules.go. No rule reads the result of another rule, so their order does not
// matter.
//
// # An example, with the terms that the rules use
//
// An Input has a Candidate for each backend. Suppose that the prompt has 10,000 bytes, and that a candidate has cached
// the first 8,000. Those 8,000 bytes are held, and the candidate is a holder of that prefix. The other 2,000 bytes are
// novel, which means that the candidate must prefill them. The request also waits for Queued, the novel bytes of other
// requests that the backend has not prefilled yet. Slowness is the inverse of a backend's relative speed, so both
// prefills take twice as long at a Slowness of 2.
//
// After the prefill, the request joins the engine's decode batch. Each decode step generates one token for every
// running request, and reads each request's context: its prompt and its output so far. The requests in a batch
// therefore slow each other down. An engine's slots are the requests that it can run concurrently.
//
// The shared prefix is the start of the prompt that other conversations have too, such as a system prompt. To copy a
// prefix means to prefill it on one more backend, which then has it cached too.
//
// Further rules price the effect on later requests. A session is a conversation or agent run, and each of its requests
// is a turn. An agent is a session for which more turns are expected, because the client sent a session ID or tools. A
// session's home is the backend that served its last turn or, for a new subagent, its parent's last turn. A backend's
// residents are the other sessions whose last turn ran there. A resident's weight decays exponentially while it is
// idle, so the number of residents is fractional.
//
// # Add a rule
//
// First check whether an existing rule is wrong, and fix that rule instead. Otherwise:
//
//  1. Write one function that adds a price to each candidate. If it needs new data, add a field to Input, and fill it
//     in Offer.readInput of package policy.
//  2. Add a row for the function to the table of rules.
//  3. Add a workload that needs the rule to the study "rules" of package bench/lab/study, and run
//     "go run ./bench/lab/run study -only rules". Keep the rule only if that workload is clearly worse without it: by
//     2 % in the mean, or by 5 % in a p99.
//
// To measure a refinement within a rule, see package kvca/internal/heuristic.
package cost
