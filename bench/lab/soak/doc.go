// Package soak sends mixed client traffic to a cluster while injecting faults, and decides which
// failed requests those faults excuse.
//
//	World     nodes, backends in processes of their own, and what can be done to them
//	Fault     what goes wrong, one at a time; the order and the victims come from a seed
//	Clients   the traffic, behind a balancer that asks nodes whether they are ready
//	History   what was being done to whom, and when
//	Excuse    the rule by which a failure is one that nobody promised to prevent
//
// The backends' model has full attention, linear attention or sliding windows. Conversations send their answers back, so some
// hits end within an answer.
//
// A fault is injected, held for a while and undone. It is over once the cluster has healed: every
// node sees the others, all agree on the owners, and every backend is healthy. The run fails if
// that takes longer than 30 s. Failures are judged at the end, by the whole history: a request
// that overlaps a fault may have begun before it.
//
// Few failures are excused: requests at a node that was killed or out of descriptors, answers that
// had already begun when their backend was killed, lost or hung, and a backend's own errors forwarded
// unchanged. Any other failure breaks a promise, as does a body that reaches a backend changed,
// or an engine that gets far more requests at once than --max-active allows.
//
// A World may have a joined node beside two sources. Its faults are then an operator's too: restarts, edits of the backends, revoked keys
// and stale files. A revoked key must stay refused.
//
// A node is a real kvca process, and its handles are its goroutines and file descriptors. A World's lab is a set of network
// namespaces, which some faults need.
//
// A World belongs to one goroutine, Clients have one each. Failures are kept up to maxFailures, then only counted.
package soak
