// Package combinations tests whole gateways with random features. It has only tests.
//
// A seed draws some features (features_test.go): options of kvca serve, kinds of engines, caches
// and tenants, kinds of traffic, and events such as faults, reloads and drains. Real nodes and
// simulated engines then run on an in-memory network in virtual time. Clients and engines note what
// they see, and the checks compare that with what the manual promises (promises_test.go). No check
// knows about a particular fault.
//
// Even seeds are rough: much goes wrong, so a failed request may have an excuse (excuses_test.go).
// Order, shares and waiting can't be judged there. Odd seeds are calm (calm_test.go): each has one
// steady workload and no fault, and nothing is excused.
//
// Each run is a process of its own, so a crash or a hang is a failure like any other. A failing
// seed is run again with fewer and fewer features. Most seeds repeat (seedProcess), but a failure
// may need several runs to come back. A failure names its seed, the fewest features with which it
// still fails, and a file with its whole history.
//
// The make target starts at a random seed unless FROM is set, and stops at the first failure. The
// rarest checks judge in one seed of 25, so give a change ARGS='-seeds 250', at about a second
// each.
//
//	make combinations TIME=30m
//	go test ./cmd/kvca/test/combinations -run Combinations -seed 7 -features queue,fallback -v
//	make combinations ARGS='-seeds 100 -with proxies,direct-flush'
//
// The simulated engine has no WebSockets, audio or Ollama API, so the test sees only how such
// requests are rejected.
//
// A new option of kvca serve needs a feature that draws it, or a reason in options_test.go.
package combinations
