package waiting

import (
	"kvca/router/queue"
	"kvca/router/queue/fairness"
)

// RoomUse is the capacity that a request holds while it runs. The zero value holds nothing.
type RoomUse struct {
	queue *queue.Queue
	pool  string
	lease *queue.Lease // nil on a node without tenants
	// isSized says that the lease counts room.Units.
	isSized bool
	// Counted is the request's part of its user's load. Pass it to Service.LearnOutcome.
	Counted fairness.Request
}

// Release returns the capacity, and calls unbook to take the request out of its backend's load. It
// calls unbook after ending the tenant's lease, or another tenant could take reserved capacity, and
// before waking the next waiter.
func (use RoomUse) Release(unbook func()) {
	use.lease.Release()
	use.Counted.Close()
	unbook()
	if use.queue != nil {
		use.queue.Freed(use.pool)
	}
}

// PaysBySize reports whether Charge has an effect: the node has tenants, and --max-active auto.
func (use RoomUse) PaysBySize() bool { return use.isSized && use.lease != nil }

// Charge changes the number of room.Units that count toward the tenant's share from now on. It does
// nothing for 0.
func (use RoomUse) Charge(units int) {
	if use.PaysBySize() && units > 0 {
		use.lease.Resize(units)
	}
}
