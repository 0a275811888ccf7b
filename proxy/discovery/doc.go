// Package discovery finds backends in a file, in DNS or in Kubernetes EndpointSlices, and keeps the
// pool in step with them.
//
// [Parse] makes a [Source], which reports its whole list whenever that changes. The [Reconciler]
// applies the lists of all sources to the pool. Its planner (reconcile_plan.go) is a pure state
// machine that returns the steps to take.
//
// # Rules
//
// docs/backends.md describes backend IDs and when a backend is added, drained and removed. In
// addition:
//
// A new weight, cache size, zone or model list changes a backend in place. A new address or pod UID
// means another engine: the old backend is removed at once and the new one starts empty. An
// endpoint is not added before it is ready, and one without a pod has the ID address:port. The
// Reconciler never undoes an operator's drain.
//
// An empty answer counts only after 30 s, because a DNS glitch must not empty a fleet and health
// checks find dead backends sooner. mergeList handles invalid elements of a file.
//
// A source keeps its models known while it has no backend (models.go). One that has been unreachable
// since the start uses a peer's list (peers.go).
//
// # Kubernetes without client-go
//
// The package needs one list and one watch, so it implements the documented protocol itself: pages,
// resourceVersion, bookmarks and 410 Gone. client-go would add some forty modules, tens of
// megabytes and a second cache. The watch restarts every five minutes and the list every ten, which
// recovers missed events. The token is read for each request and the CA before each connection,
// because both rotate.
//
// # Bounds
//
// A source has at most 4,096 backends; further ones are left out with a warning. A file has 1 MiB
// and a spec 4 KiB. Kubernetes may send 20 pages of 8 MiB, events of 4 MiB and 1,000 slices. Every
// lookup has a deadline. Reconciler.Run owns one goroutine per source.
package discovery
