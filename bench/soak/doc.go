// Package soak sends mixed client traffic to a cluster while injecting faults, and decides which
// failed requests those faults excuse.
//
//	World     nodes, backends in processes of their own, and what can be done to them
//	Faults    what goes wrong, one at a time; the order and the victims come from a seed
//	Clients   the traffic, behind a balancer that asks nodes whether they are ready
//	History   what was being done to whom, and when
//	Excuse    the rule by which a failure is one that nobody promised to prevent
//	Level     what a node uses: memory, goroutines, descriptors
//
// A fault is injected, held for a while and undone. It is over once the cluster has healed: every
// node sees the others, all agree on the owners, and every backend is healthy. The run fails if
// that takes longer than HealTime. Failures are judged at the end, by the whole history: a request
// that overlaps a fault may have begun before it.
//
// Few failures are excused: requests at a node that was killed or out of descriptors, answers that
// had already begun when their backend was killed, and a backend's own garbage forwarded unchanged.
// Any other failure breaks a promise.
//
// A World belongs to one goroutine, Clients have one each. Failures are kept up to
// maxFailures, then only counted.
//
// # Drills
//
// A [Drill] disrupts a running cluster under load, and measures what clients and the remaining
// nodes notice: Kill, Stop, Partition, and Rolling for a planned restart.
//
// Load is of two kinds. Short requests at a fixed rate show whether clients are
// failed or delayed; streams that are held open are a load that stands still, so
// that each node's view of it can be compared with what the backends serve.
// A drill returns an error only where it can't go on; what was seen stands in its
// result, and the caller judges it.
package soak
