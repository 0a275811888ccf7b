// Package scaletest measures large clusters and fleets. It has only tests.
//
// Real nodes and simulated engines run on an in-memory network in virtual time, each run in a
// process of its own. A scenario (scenarios_test.go) names the fleet, the clients and the faults. A
// large run is compared with a small one of the same scenario.
//
// Work takes no virtual time, apart from the work of the queue's scheduler in a charged run: each
// of its rounds lasts as long as it took CPU, and the next one waits for that. Such runs depend on
// the machine. A round's admissions leave at its start, and requests don't wait for its lock, so
// both are early by up to one round.
//
// One test runs the real binary on loopback, and compares the time that its scheduler takes for a
// request on two fleets.
//
//	make scale
//	make scale RUN=Queue ARGS='-engines 256'
//
// Times and rates are printed as goals. A run fails for a failed request, a lost link or too many
// probes. make studies runs the studies, which count the scheduler's steps on smaller fleets and
// time nothing.
package scaletest
