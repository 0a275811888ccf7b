// Package combinations tests whole gateways with random combinations of features. It has only
// tests.
//
// A seed draws some features (features_test.go): options of kvca serve, kinds of engines, caches
// and tenants, kinds of traffic, and events such as faults, reloads and drains. Real nodes and
// simulated engines then run on an in-memory network in virtual time. Clients and engines record
// what they see, and the checks compare those records with what the manual promises
// (promises_test.go). No check is written for a particular fault.
//
// The tests use these terms:
//   - A rough seed is an even one. It injects many faults, so order, shares and waiting times can't
//     be checked.
//   - A calm seed is an odd one (calm_test.go). It has one steady workload and no faults, and no
//     request may fail.
//   - An excuse is a documented reason why a request of a rough seed may fail (excuses_test.go).
//   - An incident is a period in which an engine or a node has a fault or is out of service.
//   - A visit is one arrival of a client's request at an engine.
//   - A side is the canary group of a model, or the model's engines outside that group.
//
// Each run has its own process, so a crash or a hang is a failure like any other. A failing seed is
// run again with fewer and fewer features. Most seeds are reproducible (see seedProcess), but a
// failure may need several runs to come back. A failure reports its seed, the smallest set of
// features with which it still fails, and a file with the run's whole history.
//
// The make target starts at a random seed unless FROM is set, and stops at the first failure. The
// rarest checks apply in one seed of 25, so test a change with ARGS='-seeds 250'. A seed takes
// about a second.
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
