package tenant

import (
	"slices"
	"time"
)

// bookingTimeout is how long a peer's waiter, or one without Waiter.Slot, holds a slot without being booked. It must outlast
// routing, which may wait for a copy of the prompt and for peers. It ends a booking whose message is lost.
const bookingTimeout = time.Second

// unbookedCounts counts the admitted requests that may not show in any load yet.
type unbookedCounts struct {
	ofPool, ofGroup admittedCounts
	// largest has, by group, the largest waiter that was admitted since the group last had no unbooked request.
	largest map[string]largeRequest
}

func (u *unbookedCounts) addEntered(pool, group string, n int) {
	u.ofPool.addEntered(pool, n)
	u.ofGroup.addEntered(group, n)
}

func (u *unbookedCounts) addWaiter(pool, group string, waiter remoteID, now time.Time) {
	u.ofPool.addWaiter(pool, waiter, now)
	u.ofGroup.addWaiter(group, waiter, now)
}

func (u *unbookedCounts) markBooked(pool, group string, waiter remoteID) {
	u.ofPool.markBooked(pool, waiter)
	u.ofGroup.markBooked(group, waiter)
}

// admission is a waiter's hold on a slot until it is booked.
type admission struct {
	waiter  remoteID // its node is "" for this one
	expires time.Time
}

// admittedCounts counts unbooked requests by the name of a pool or a group. It has entries only while there are such
// requests.
type admittedCounts struct {
	entered map[string]int // that hold a Slot
	// waited has the admissions after a wait, the oldest first.
	waited map[string][]admission
}

func newAdmittedCounts() admittedCounts {
	return admittedCounts{entered: make(map[string]int), waited: make(map[string][]admission)}
}

func (c *admittedCounts) count(name string, now time.Time) int {
	return c.entered[name] + len(unexpired(c.waited[name], now))
}

// unexpired returns those of a sorted list that still count.
func unexpired(list []admission, now time.Time) []admission {
	first := slices.IndexFunc(list, func(a admission) bool { return now.Before(a.expires) })
	if first < 0 {
		return nil
	}
	return list[first:]
}

func (c *admittedCounts) addEntered(name string, n int) {
	c.entered[name] += n
	if c.entered[name] == 0 {
		delete(c.entered, name)
	}
}

// addWaiter counts a waiter that has just been admitted.
func (c *admittedCounts) addWaiter(name string, waiter remoteID, now time.Time) {
	c.removeExpired(now)
	c.waited[name] = append(c.waited[name], admission{waiter, now.Add(bookingTimeout)})
}

// markBooked ends the admission of a waiter that shows in the load, unless it has expired. Queue.Booked and peers up to
// 0.6.0 give no id. That ends the node's latest admission, so that a lost one expires however many follow it.
func (c *admittedCounts) markBooked(name string, waiter remoteID) {
	list := c.waited[name]
	for i, a := range slices.Backward(list) {
		if a.waiter == waiter || waiter == (remoteID{node: a.waiter.node}) {
			c.setWaited(name, slices.Delete(list, i, i+1))
			return
		}
	}
}

func (c *admittedCounts) removeExpired(now time.Time) {
	for name, list := range c.waited {
		c.setWaited(name, unexpired(list, now))
	}
}

func (c *admittedCounts) setWaited(name string, list []admission) {
	if len(list) == 0 {
		delete(c.waited, name)
	} else {
		c.waited[name] = list
	}
}
