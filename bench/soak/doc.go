// Package soak keeps a cluster busy with all that clients do while things go wrong
// around it, and tells which of the requests that failed may have.
//
//	World     nodes, backends in processes of their own, and what can be done to them
//	Faults    what goes wrong, one at a time; the order and the victims come from a seed
//	Clients   the traffic, behind a balancer that asks nodes whether they are ready
//	History   what was being done to whom, and when
//	Excuse    the rule by which a failure is one that nobody promised to prevent
//	Level     what a node uses: memory, goroutines, descriptors
//
// A fault is done, lasts, is undone, and is over once the cluster has healed: every
// node sees the others, all agree on the owners, and every backend is healthy. That it
// heals within HealTime is itself what is held against the product. Failures are judged
// at the end, by the whole history: a request that overlaps a fault may have begun
// before it.
//
// What is excused is little: what was at a node that was killed, or had no descriptors
// left; an answer of which the client had the first byte already, from a backend that
// was killed; and a backend's own garbage passed on as it came. Everything else is a
// broken promise.
//
// A World belongs to one goroutine, Clients have one each. Failures are kept up to
// maxFailures, then only counted.
//
// # Drills
//
// A [Drill] does to a running cluster what happens to clusters, under load,
// and measures what clients and the remaining nodes notice of it: Kill, Stop,
// Partition, and Rolling for what operators do on purpose.
//
// Load is of two kinds. Short requests at a fixed rate show whether clients are
// failed or delayed; streams that are held open are a load that stands still, so
// that each node's view of it can be compared with what the backends serve.
// A drill returns an error only where it can't go on; what was seen stands in its
// result, and the caller judges it.
package soak
