// Package routingtest checks whether routing is worse than in the last release. It has only tests.
//
// Both binaries run kvca simulate on the same traffic, in the situations of situations_test.go.
// Those are the main ones of make sim. A seed decides the generated workloads, and which part of a
// recorded trace is run (recorded_test.go). The simulation's seed alone hardly changes the result
// of a recorded trace: the standard error would be far too small, and any change of routing could
// look like a regression. Package regression makes the decision.
//
// Each binary has its own simulated engines. A change that makes those slower shows as a regression
// too, and must then be listed as a known loss.
//
// Two tests need no release: session admission is compared with --session-wait 0, and rollouts with
// the policy least-request.
//
//	make regressions RUN=Routing FROM=1000
//	make regressions RUN=Routing/agents
package routingtest
