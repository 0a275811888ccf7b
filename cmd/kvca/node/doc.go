// Package node assembles the parts of one gateway, runs them, and closes them in order.
//
// [New] opens the listeners first, so that health checks are served during startup. The state, the
// cluster, the router, the backend pool and the proxy follow. [Node.Run] starts their goroutines,
// serves clients until its context ends, and then drains (run.go). reload.go applies changed
// settings in between.
//
// The proxy and the cluster do not import each other. The adapters between them are in cluster.go,
// backends.go and kvindex.go.
//
// A node that starts without keys and can't reach a peer does not know whether its cluster requires
// API keys. If it has its own backends, it waits 2 s, and then serves clients without
// authentication. If it also has --join and --learn-settings, it returns 503 instead, until a peer
// reports whether keys are required or all join addresses have responded (learner.go).
package node
