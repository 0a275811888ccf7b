// Package fairness decides when requests need the queue on a node without --max-active, and which
// users then yield to others. It has no clock, and schedules nothing. Package
// kvca/proxy/request/waiting applies its Verdict.
//
// # Example
//
// Ann's script keeps 48 requests of 10,000 tokens open, and both engines have nine seconds of
// prompts to compute. While Ann is alone, her requests skip the queue. Then Bob streams a chat. Now
// the engines are contested, so all their requests pass the queue as under --max-active auto. Ann
// yields, which means that she ranks below the other users of her priority class. The pacer thus
// throttles her script beside Bob's streams. Once Bob has left, requests skip the queue again.
//
// # Contested engines
//
// A group of engines is contested while it is congested, and its recent users differ in rank:
//
//   - They have different priority classes, or some send flex requests.
//   - Their tenants have different weights.
//   - A heavy user competes with the streams of light users of the same class.
//
// A group is congested if its engines have a backlog, or if most streams are slow. The queue removes
// both signs, so a group also stays congested while requests wait in the queue.
//
// # Heavy users
//
// A user is an API key, a person whom a proxy has named, or an end user of a key. Work is counted
// in uncached prompt tokens, and divided by the tenant's weight. A user's load is the expected work of the
// open requests, including those that wait.
//
// An engine treats all requests alike, so only a user with many open requests can crowd others out.
// Agents that each send one request at a time are never heavy, however long their prompts are.
// Equal batch jobs are all heavy, so they have no light user to yield to.
//
// A heavy user yields only while getting far more work done than any light user. Below that share,
// the queue serves all users in rotation, until the heavy user's backlog is too small to matter.
//
// # In a cluster
//
// While a group is congested, each node broadcasts its users' loads. Every node adds up the reports,
// and so reaches the same verdict. A group counts as contested if any node says so, because the
// nodes must agree on whether they share a queue.
//
// # Limits
//
//   - Requests that are already inside an engine stay there, so the first chats still wait for them.
//   - A script that gives each request another end user's name is not recognized as one user.
//   - A report lists only the users with the most load. If a user's requests are spread thinly over
//     many busy nodes, that user may be missed.
package fairness
