// Package waiting makes a request wait until it may run. A request calls Service.Take for each
// attempt and model, and passes three stages there:
//
//  1. Canary. Backends may be divided into sides, such as a canary and the rest. A request may use
//     only the side that its conversation belongs to (pool.go, and package group).
//  2. Session admission. With --session-wait, a request waits until a cache on that side has space
//     for its session (places.go). The code calls that cache reservation a place, and the wait a
//     hold. The router decides when a place is free. With --session-wait auto it also decides how
//     long the request may wait, from the client's timeout (client_timeout.go). The place lasts for
//     all attempts.
//  3. Capacity. With --max-active, the request waits until an engine has capacity that is not
//     reserved for other tenants (take.go, reserves.go). The code calls capacity room.
//
// # Capacity
//
// With a fixed --max-active, each request takes one slot. A backend has as many slots as its key
// "slots" specifies. Otherwise it has --max-active times its weight, but no more than the engine
// reports. All requests on the backend count, whatever their model or node, including those that
// bypass the gateway. The prefill part of a disaggregated request takes no slot. For --max-active
// auto, see package kvca/router/queue/room.
//
// Without --max-active, requests skip the queue unless their engines are contested (package
// kvca/router/queue/fairness) or have reserves. Service.Run then puts --max-active auto in force on
// the whole node, but only the requests for those engines are queued. Such a request leaves the
// queue for an engine at its deadline, or earlier if its client's timeout requires that
// (timeouts.go).
//
// A request that skips the queue still waits if it would overflow the shared context of every
// llama.cpp that could serve it. Such requests are served in order of arrival, and time out only
// after an hour.
//
// A request's priority says where its tenant's priority class stands among the classes that use the
// same engines. It is Alone without other tenants, Equal if all tenants have the same class, and
// otherwise First, Middle or Last. Middle and Last leave headroom, which is a part of each engine
// that stays free for higher priorities. A reserve is a part of a model's capacity that is kept
// free for one tenant. A lease is a tenant's use of capacity, from the admission to the end of the
// response.
//
// A request waits in the Pool of the backends that can serve it. For most requests, those are the
// backends of one model on one side of a canary. A retry has fewer backends, and a stored
// conversation has only one. Pools that have backends in common form a group, which one node of the
// cluster schedules (packages kvca/router/queue and kvca/router/queue/admission).
//
// The scheduler grants a request some engines, and routing must choose one of them. To book a
// request is to add it to the chosen backend's load. The node that owns that load checks the limit
// again in the same step, so two schedulers can't overfill a backend. A request that fails this
// check waits again, and keeps its age. If it was granted an engine that is down only for its own
// node, it then waits in a pool without such engines.
//
// # What wakes a waiting request
//
//   - The end of a request wakes the group's scheduler, which admits the next waiter that fits.
//   - A change of the fleet or the settings, or an abort, calls Service.Wake. Each waiter then
//     looks up its pool and priority again, and moves if either has changed. It also does so when
//     it is admitted. An engine that goes down stays in its pools. But an engine that is up and is
//     avoided for some requests, such as one client's, is excluded from their pool, because the
//     scheduler would otherwise grant it to them. Waiters keep their age when they move.
//   - A waiter has a timer to estimate its demand again (demand.go). A second timer moves it behind
//     its tenant's other requests when its client is about to time out (timeouts.go).
//   - A session that is admitted to a cache wakes the queued sessions that share its prompt. With
//     --session-wait auto, a queued session also checks its deadline every second.
//
// Otherwise a waiter does nothing. The queue has one timer for all waiters. That timer enforces
// their deadlines, and notices capacity that was freed by peers, by requests that bypass the
// gateway, or by the passing of time.
//
// # Limits of session admission
//
// With --session-wait auto, a request is queued only if it can get keep-alives. That excludes
// non-streaming requests, Ollama's own API, the endpoint picker, and all requests while
// --stream-keepalive is 0 or above a minute. A prompt that may exceed the context is not queued
// either, so that its rejection still has the status 400.
//
// A node queues up to 16,384 requests for a place, and their bodies may take 25 % of --body-budget.
// Beyond either limit, new requests skip session admission. With auto, the node also releases all
// queued requests once all bodies, queued or not, take half of --body-budget. A shutdown or a
// reload to --session-wait 0 releases them too.
//
// For a concurrent limit of N, each node can queue N requests for a place without counting them
// toward the limit. A request that gets its place counts again, and keeps waiting if the limit is
// reached.
package waiting
