// Package testbed starts and observes the real processes that benchmarks measure.
//
// # Processes
//
// [StartChild] starts the programs that a benchmark measures, ends them, and
// reads from /proc what they and their children have used.
//
// # Gateways
//
// [StartGateway] starts the gateways that are compared, each in front of the same backends: kvca, the bare reverse proxy that is
// the floor, and peers, which are other projects' cache-aware routers, where they are installed. It knows the command line of
// each, and asks kvca for what it says of itself.
//
// # Clusters
//
// [StartCluster] starts kvca processes that are one cluster, in front of the same backends
// ([Fakes]). Each node can be killed, signalled and restarted.
//
// A Cluster belongs to one goroutine; functions that only query nodes may be called from any. Every
// process is a child that Close ends, and every wait has a limit. The checks (Whole, Owned, Exact,
// SameMaps, AtRest) ask nodes once and return an error if the condition does not hold; AwaitNodes
// repeats them until they hold.
//
// # Network faults
//
// A [Lab] gives each node of a cluster a network namespace of its own, and
// joins them by a wire that delays packets, loses some, and can be cut.
//
// The wire is this program: each namespace has a TUN device whose packets it reads
// and writes to the device of the namespace that they are for. That is what
// `tc netem` does elsewhere; the kernel's own module for it is often not built in,
// and can't cut between any two nodes. Clients and backends are reached over a
// second interface of each namespace, which is not disturbed.
//
// A Lab owns the namespaces, and two goroutines a node; Close ends both. Packets
// under way are bounded per node, and dropped beyond, as a switch would. It needs
// root, iproute2 and /dev/net/tun; where they are missing NewLab returns ErrNoNamespaces
// with the reason. Addresses are fixed, so there is one Lab on a machine; a second
// one waits for the first one's end, and removes what that one left if it was killed.
//
// # The baseline
//
// [NewPlainProxy] is the floor that gateways are measured against: the standard
// library's reverse proxy, round-robin over its backends, and nothing else.
package testbed
