// Package admissiontest judges --max-active auto on random fleets and traffic. It has only tests.
//
// A seed draws engines (fleet_test.go), batches (batch_test.go), nodes, and a scenario
// (draw_test.go): chats beside a batch, two weighted teams, or a lone tenant. Half of the draws
// have the timing of a random mixture of experts. Most have streams that fall silent, or named end
// users (silence_test.go). Each seed is also run on a fleet that is a third busy (light_test.go),
// and most with a hybrid model (hybrid_test.go).
//
// Real nodes and simulated engines then run on an in-memory network in virtual time. A draw is run
// without a queue, with its chats alone, and with auto. Each run is a process of its own.
//
// All figures come from clients and engines (measure_test.go), never from a node. bounds_test.go
// has their goals, and regression_test.go compares them with the last release. Go's scheduler is
// random, so repeats of a seed vary a little.
//
//	make admission FROM=1000 SEEDS=100
//	make admission ARGS='-draws 7 -timeline 2s'
//	make regressions RUN=Admission
package admissiontest
