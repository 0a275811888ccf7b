// Package sim replays a trace against gateways and engines in virtual time. Hours of traffic take
// seconds, and the same seed always gives the same result.
//
// # What is real
//
// The routing decisions are real. KVCA's router, load ledger, block map and cluster code run as
// they do in `kvca serve`, but with the simulation's clock and random source (Router.Config.Now and
// Rand, cluster.SimNode). Requests and sessions wait in the order of KVCA's queues
// (router/queue/waitlist). In this package, "the product" means KVCA's own code, and a "rival" is a
// model of another router from bench/sim/rival. Engines are simulated by bench/sim/engine. HTTP and
// body parsing are left out: the block IDs ("names") of a trace stand in for the hashes of a
// prompt.
//
// # How it runs
//
// This is a discrete-event simulation with one goroutine and one event queue, the agenda (loop.go).
// The agenda is a heap ordered by time and then by insertion order. No result depends on map
// iteration order, the real clock or the Go scheduler, and each kind of random choice has its own
// seeded source. Product code that waits for another node runs as a coroutine that the loop resumes
// (tasks).
//
// In a cluster, "news" are the state updates that a node sends to its peers. To "settle" a node is
// to resume its waiting coroutines and schedule its news. The parts of a simulation are:
//
//	clients   run the sessions in an open or a closed loop, and send each request to a
//	          random node that is up (clients.go)
//	gateway   the system under test: product (one node), productCluster, or rivals
//	engines   one state machine each, with one event on the agenda (engines.go)
//	job       one request on its way from a client to an engine and back (run.go)
//	disturb   kills, restarts, removes and adds nodes or backends (disturb.go)
//	figures   the counters from which the Result is computed (result.go)
//
// Each network hop, between a client and a node and between a node and an engine, takes half a
// millisecond one way. So a gateway sees a first token one hop after the engine generated it, and
// the client sees it after two. TTFT is measured from the arrival at a gateway until the client
// sees the first token.
//
// # How a trace is used
//
// Engines cache the trace's units of 128 tokens under their names, which stand in for hashes. For
// the product's router, a unit is one block of 512 canonical bytes. Where the trace knows the ends
// of messages, they become the chain's marks.
//
// # Failures
//
// An engine that is restarted breaks its connections. A request without a first token is retried on
// another backend, up to three attempts in all, as the product's proxy does. A stream that breaks
// fails. A client whose node is killed resends its request to another node, unless it has received
// part of the response. If no node is up, it keeps trying for a minute. The requests that wait for
// a request are sent whether it succeeds or fails, so a session is never abandoned halfway.
package sim
