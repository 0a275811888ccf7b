package tenant

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/router/queue"
	"kvca/router/queue/waitlist"
)

// This file exports the gateway's queue, in which requests wait while the backends are full. The code is in internal packages. A "pool" is
// the backends that can serve a request.

// The types of the queue.
type (
	// Queue lets requests in as their pool has room.
	Queue = queue.Queue
	// QueueConfig bounds a Queue. Zero fields take their defaults.
	QueueConfig = queue.Config
	// Waiter describes a waiting request.
	Waiter = queue.Waiter
	// Room returns how many more requests a pool can take. It must not block, panic or call the queue.
	Room = queue.Room
	// NoFleet has no engines, groups or reserves.
	NoFleet = queue.NoFleet
	// Admission is the room of an admitted request until it is booked.
	Admission = queue.Admission
	// Lease is a tenant's hold on room, from a request's admission to the end of its answer.
	Lease = queue.Lease
	// Reserves are the parts of one model's slots that are kept for tenants.
	Reserves = waitlist.Reserves
	// Peers are the other nodes of a cluster.
	Peers = queue.Peers
	// TenantUsage counts a tenant's requests that hold a slot, and those that wait for one.
	TenantUsage = queue.TenantUsage
)

var (
	// ErrQueueFull is for a request that found the queue full, or was evicted from it.
	ErrQueueFull = queue.ErrFull
	// ErrWaited is for a request whose time in the queue ran out.
	ErrWaited = queue.ErrWaited
	// ErrRequeue is for a request that has left the queue because of Waiter.Requeue.
	ErrRequeue = queue.ErrRequeue
)

// NewQueue returns a queue for this node; reg may be nil. Share extends it to the cluster.
func NewQueue(c QueueConfig, reg prometheus.Registerer) *Queue { return queue.New(c, reg) }

// HeadStart is by how much a waiter counts as having arrived earlier than the others of its tenant.
// A conversation that waits loses its cache to those that run, and then has to compute it again, so
// serving warm ones first raises throughput. No waiter is passed for more than half of maxWait.
// cached says how warm the waiter's prompt is, from 0 to 1.
func HeadStart(cached float64, maxWait time.Duration) time.Duration {
	return waitlist.HeadStart(cached, maxWait)
}
