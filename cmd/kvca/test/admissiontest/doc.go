// Package admissiontest evaluates --max-active auto on random fleets and traffic. It has only
// tests.
//
// A draw is the setup that one seed generates: engines (fleet_test.go), batches (batch_test.go),
// nodes, and a scenario (draw_test.go). The scenario is chats together with a batch, two weighted
// teams, or a single tenant. Half of the draws have the timing of a random mixture-of-experts
// model. Most have end user IDs, or streams that send nothing for a while (silence_test.go). Each
// seed is also run at a third of the fleet's capacity (light_test.go), and most seeds with a hybrid
// model (hybrid_test.go).
//
// Real nodes and simulated engines then run on an in-memory network in virtual time. A draw is run
// without a queue, with only its chats, and with auto. Each run has its own process.
//
// All figures come from clients and engines (measure_test.go), never from a node. bounds_test.go
// has their goals, and regression_test.go compares them with the last release. Go's scheduler is
// random, so repeats of a seed vary a little.
//
//	make admission FROM=1000 SEEDS=100
//	make admission ARGS='-draws 7 -timeline 2s'
//	make regressions RUN=Admission
package admissiontest
