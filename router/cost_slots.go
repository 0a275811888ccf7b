package router

import (
	"time"

	"kvca/state/cbr"
)

const (
	// failureCost, in bytes of CBR, outweighs all else for a backend on which the request would fail.
	failureCost = 1 << 30
	// livePauses is for how many of this conversation's pauses another one counts as going on.
	livePauses = 4
	// liveTime is the same for a first turn, which has had no pause.
	liveTime = 2 * time.Minute
)

// addSlotCosts adds what caches of slots cost beyond their novel work. The candidates are all the
// eligible in their order.
func (p costPolicy) addSlotCosts(q *selection, m *model) {
	for i := range q.order.Candidates {
		if !q.states[i].slotted {
			continue
		}
		q.charge(i, termLoading, q.loadingCost(i, m))
		if q.overfills(i, m) {
			q.charge(i, termQueue, failureCost)
		}
	}
	switch view := &q.slotView; {
	case view.lost:
		p.preferVacant(q)
	case !view.known && q.req.Phase != cbr.FollowUp:
		q.addOverwriteCosts()
		q.chargeUnseenRequests()
	}
}

// preferVacant sends a conversation that others overwrite to a backend that has no others. Copying
// its prefix once is cheaper than computing its history in every turn. If there is none, it stays.
func (p costPolicy) preferVacant(q *selection) {
	view := &q.slotView
	stay := min(p.c.Move, float64(q.req.Bytes))
	q.prefer(view.home, stay)
	occupied := p.c.Occupied * (q.discount.perByte*float64(q.longest) + p.c.Move + stay)
	for i := range q.order.Candidates {
		if q.states[i].slotted && (q.states[i].active > 0 || q.othersSince(i, q.now-livePauses*view.pause) > 0) {
			q.charge(i, termSession, occupied)
		}
	}
}

// addOverwriteCosts charges a first turn for the conversations that it would compete with, as if
// each had as much to lose as itself. Short questions about one document thus stay together.
func (q *selection) addOverwriteCosts() {
	each := q.discount.perByte * float64(q.novel(q.longest))
	for i := range q.order.Candidates {
		if f := &q.states[i]; f.slotted {
			q.charge(i, termSession, each*f.slowness*float64(q.othersSince(i, q.now-liveTime))/float64(max(f.slots, 1)))
		}
	}
}

// chargeUnseenRequests makes a request that is booked between this decision and its reservation
// weigh as much as the whole prompt: it takes the slot with the prefix. The requests that the
// decision has seen keep their weight, so no term changes.
func (q *selection) chargeUnseenRequests() {
	extra := q.discount.perByte * float64(q.req.Bytes)
	q.order.ActiveBytes += extra
	most := 0.0
	for i := range q.order.Candidates {
		c := &q.order.Candidates[i]
		seen := extra * c.Slowness * float64(q.states[i].active)
		c.Cost -= seen
		most = max(most, seen)
	}
	for i := range q.order.Candidates {
		q.order.Candidates[i].Cost += most // no cost is negative
	}
}
