package router

import (
	"math"

	"kvca/state/ledger"
)

// Every step of an engine reads all contexts in its batch. So a request with the context c that joins n
// others adds, to its own answer and to theirs,
//
//	output tokens * seconds per step and byte of context * (their contexts + n * c)
//
// The ledger counts requests exactly, also at an owner that knows nothing of contexts. The order
// therefore prices each request as one with the mean context, and a candidate's cost has the rest.

// largeBatch is the mean number of running requests at which a stall counts half. Among many, a few more or
// less are chance, and would outweigh the queues and the room in the caches.
const largeBatch = 8

// decodePrices are one decision's prices for shared and stalled steps, in bytes of CBR.
type decodePrices struct {
	perByte     float64 // of context that the request shares its steps with
	perRequest  float64 // with the mean context
	perStall    float64 // for each novel byte and running request
	context     float64 // of this request
	meanContext float64
}

// readLoads fills loads and their summaries, and returns the sum of the batches.
func (q *selection) readLoads() (all ledger.Batch) {
	q.slots = q.slots[:0]
	for i := range q.states {
		q.slots = append(q.slots, q.states[i].slot)
	}
	q.loads = q.router.batches.BackendLoads(q.loads[:0], q.slots)
	running := int64(0)
	q.crowded = false
	q.leastActive = math.MaxInt64
	q.leastQueued = math.MaxInt64
	for i := range q.states {
		f, load := &q.states[i], &q.loads[i]
		f.active = min(load.Active+f.bypass, maxRunning)
		running += f.running()
		q.leastActive = min(q.leastActive, f.active)
		q.leastQueued = min(q.leastQueued, load.Novel)
		q.crowded = q.crowded || f.room > 0 && f.active > f.room
		all.Requests += load.Requests
		all.ContextBytes += load.ContextBytes
	}
	q.meanRunning = float64(running) / float64(len(q.states))
	return all
}

// priceDecoding sets the prices, and with them the weight of an active request in the order. all is
// the sum of the eligible backends' batches.
func (p costPolicy) priceDecoding(q *selection, m *model, all ledger.Batch) {
	d := &q.decode
	d.context = m.contextBytes(q.req)
	d.meanContext = (float64(all.ContextBytes) + d.context) / float64(all.Requests+1)
	d.perByte = p.c.Interference * m.expectedOutput(q.req) * m.step.contextShare(m.prefillSpeed().Value)
	d.perRequest = d.perByte * (d.context + d.meanContext)
	d.perStall = p.c.Interference / (1 + q.meanRunning/largeBatch)
	q.order.ActiveBytes = q.router.cfg.ActiveBytes + d.perRequest
}

// decodeCost is what sharing steps on the eligible backend i costs. Requests that wait for a slot are not
// in its batch: slotWait prices them. Those that wait for room in its cache delay the request about as much
// as running ones, and count as such.
func (q *selection) decodeCost(i int) float64 {
	d, f, batch := &q.decode, &q.states[i], &q.loads[i].Batch
	cost := d.perRequest*float64(f.active) + d.perByte*(float64(batch.ContextBytes)-float64(batch.Requests)*d.meanContext)
	if running := f.running(); running < f.active {
		cost *= float64(running) / float64(f.active)
	}
	return max(cost, 0) * f.slowness // peers' batches and their loads may be a moment apart
}

// decodeBeyondLoad is the part of decodeCost that the ledger does not add. It may be negative.
func (q *selection) decodeBeyondLoad(i int) float64 {
	f := &q.states[i]
	return q.decodeCost(i) - q.decode.perRequest*float64(f.active)*f.slowness
}

// running is how many of the backend's active requests have a slot.
func (f *backendState) running() int64 {
	if f.slots == 0 {
		return f.active
	}
	return min(f.active, int64(f.slots))
}
