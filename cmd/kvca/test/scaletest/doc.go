// Package scaletest measures large clusters and fleets. It has only tests.
//
// Real nodes and simulated engines run on an in-memory network in virtual time, each run in its own
// process. A scenario (scenarios_test.go) specifies the fleet, the clients and the faults. A large
// run is compared with a small one of the same scenario.
//
// Computation takes no virtual time, except for the queue's scheduler in a run with IsCharged.
// There, each scheduling round lasts as long as its CPU time, and the next round waits for it. Such
// runs depend on the machine. The requests that a round admits leave at its start, and arriving
// requests don't wait for the scheduler's lock, so both are early by up to one round.
//
// One test runs the real binary on loopback, and compares the scheduler's time per request on two
// fleets.
//
//	make scale
//	make scale RUN=Queue ARGS='-engines 256'
//
// Times and rates are printed with their goals, but fail no test. A run fails for a failed request,
// a lost link or too many probes. make studies runs the studies, which count the scheduler's steps
// on smaller fleets and time nothing.
package scaletest
