package router

import (
	"slices"
	"sync/atomic"
)

// defaultLoadSeconds is the time to load a model until one was measured.
const defaultLoadSeconds = 5.0

// loading is what is known of loading one model.
type loading struct {
	loads rate
	// forgone is the waiting and the repeated prefill since the last load, in bytes of CBR, which
	// an empty backend could have saved. For an adapter, see addForgone.
	forgone atomic.Int64
}

func (b *Backend) hasLoaded(model string) bool {
	loaded := b.described().Loaded
	return loaded.From == "" || slices.Contains(loaded.Value, model)
}

// isEmpty reports whether the backend is known to have no model loaded.
func (b *Backend) isEmpty() bool {
	loaded := b.described().Loaded
	return loaded.From != "" && len(loaded.Value) == 0
}

// loadingCost is the time that the eligible backend i needs to load the model, as the bytes of CBR
// that the model computes in that time. An empty backend unloads nothing, so its load pays off once
// requests have lost as much time without it.
func (q *selection) loadingCost(i int, m *model) float64 {
	b := q.eligible[i]
	if b.hasLoaded(q.req.Model) {
		return 0
	}
	if b.described().NoAutoload {
		return 2 * failureCost // an overfilled context is only an estimate
	}
	if q.req.Work == WorkNone {
		return 0
	}
	bytes := m.prefillSpeed().Value / m.loading.loads.perSecond(1/defaultLoadSeconds)
	if b.isEmpty() {
		return max(bytes-float64(m.loading.forgone.Load()), 1)
	}
	return q.discount.perByte * bytes // like novel work, it evicts what others would have used
}

// noteLoading accounts for a request that was booked on the eligible backend i. A model that has to
// be loaded counts as loaded there until the backend is described again.
func (q *selection) noteLoading(t *Ticket, i int) {
	b := t.Backend
	was := b.described()
	if b.hasLoaded(q.req.Model) {
		if slices.ContainsFunc(q.eligible, (*Backend).isEmpty) {
			t.model.loading.forgone.Add(q.forgoneOn(i, t.model))
		}
		return
	}
	t.expectation.loads = true
	t.model.loading.forgone.Store(0)
	if !was.NoAutoload {
		next := *was
		next.Loaded.Value = append(slices.Clip(was.Loaded.Value), q.req.Model)
		b.capacity.described.CompareAndSwap(was, &next)
	}
}

// forgoneOn is what the request loses by sharing the eligible backend i, in bytes of CBR.
func (q *selection) forgoneOn(i int, m *model) int64 {
	bytes := int64(0)
	if q.slotView.lost {
		bytes = q.novel(q.held[i])
	}
	if slots := int64(q.states[i].slots); slots > 0 {
		bytes += int64(q.waitBytes(i, max(q.states[i].active+1-slots, 0), m))
	}
	return bytes
}
