// Package discovery finds backends in a file, in DNS or in Kubernetes EndpointSlices, and keeps the
// pool in sync with them.
//
// A spec is the text that names a source, such as dns://NAME:PORT?KEY=VALUE. Its query has the
// settings that all the source's backends share. [Parse] turns a spec into a [Source], which
// reports its whole list whenever that changes. The [Reconciler] applies the lists of all sources
// to the pool. Its planner (reconcile_plan.go) is a pure state machine that returns the steps to
// take.
//
// # Rules
//
// docs/engines.md lists the sources. A backend's ID is address:port from DNS, target:port from SRV
// records and POD.NAMESPACE:PORT from Kubernetes. DNS gives A records, or AAAA if there are none.
// Without a port in the spec, a service's only port counts, or the one named http.
//
// A backend that disappears is drained, and removed when its requests have ended or after
// --drain-timeout. If it returns before that, its cache is still known. A backend that an operator
// has removed or drained stays so until the source drops it, or lists another address or pod under
// its ID. If two sources list one ID, the first wins. No source changes backends of the settings,
// the admin API or peers.
//
// A pool is read every 10 s, and its pods, up to 1,000, are watched. A pod's annotation
// llm-d.ai/active-ports or inference.networking.k8s.io/active-ports limits it to those target
// ports. The label llm-d.ai/role of a pod, or else of its service, wins over the spec's role:
// prefill-decode and encode-prefill-decode mean both, encode-prefill means prefill, and a pod with
// encode is not a backend. Behind a service, a running pod's new label takes about 15 minutes.
//
// A new weight, cache size, zone, model list, key or certificate changes a backend in place. A new
// address or pod UID means another engine: the old backend is removed at once and the new one
// starts empty. An endpoint is not added before it is ready, and one without a pod has the ID
// address:port. The Reconciler never undoes an operator's drain. A pod that terminates is drained,
// and one that stops being ready counts as failed.
//
// An empty response counts only after 30 s, because a DNS glitch must not empty a fleet and health
// checks find dead backends sooner. It counts at once if all backends are unhealthy. mergeList
// handles invalid elements of a file.
//
// A source keeps its models known while it has no backend. A source that has been unreachable since
// the start borrows the list of a peer, the lender, with this node's own settings and keys
// (peers.go). To forget a model, remove its source or restart the nodes.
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
// A source has at most 4,096 backends; further ones are left out with a warning. A file may have
// 1 MiB, and a spec 4 KiB. Kubernetes may send 20 pages of 8 MiB, events of 4 MiB and 1,000 slices.
// Every lookup has a deadline. Reconciler.Run owns one goroutine per source.
package discovery
