package router

import (
	"slices"

	"kvca/router/internal/cost"
)

// defaultLoadSeconds is the time to load a model until one was measured.
const defaultLoadSeconds = 5.0

func (b *Backend) hasLoaded(model string) bool {
	loaded := b.described().Loaded
	return loaded.From == "" || slices.Contains(loaded.Value, model)
}

// isEmpty reports whether the backend is known to have no model loaded.
func (b *Backend) isEmpty() bool {
	loaded := b.described().Loaded
	return loaded.From != "" && len(loaded.Value) == 0
}

// readLoading fills what the input says of models and adapters that have to be loaded.
func (q *selection) readLoading(m *model) {
	in := &q.input
	in.Loads = in.Loads[:0]
	if !q.slotted && q.req.Adapter == 0 {
		return
	}
	for i := range q.states {
		if q.states[i].slotted {
			in.Loads = append(in.Loads, q.modelLoad(q.eligible[i], m))
		} else {
			in.Loads = append(in.Loads, q.adapterLoad(i, m))
		}
	}
}

// modelLoad says what b has to load for the request.
func (q *selection) modelLoad(b *Backend, m *model) cost.Load {
	switch {
	case b.hasLoaded(q.req.Model):
		return cost.Load{}
	case b.described().NoAutoload:
		return cost.Load{Refuses: true}
	case q.req.Work == WorkNone:
		return cost.Load{}
	}
	load := cost.Load{Seconds: m.LoadSeconds.Or(defaultLoadSeconds)}
	if !b.isEmpty() {
		load.Evicts = 1
	}
	return load
}

// noteLoading accounts for a request that was booked on the eligible backend i. A model that has to
// be loaded counts as loaded there until the backend is described again.
func (q *selection) noteLoading(t *Ticket, i int) {
	b := t.Backend
	was := b.described()
	if b.hasLoaded(q.req.Model) {
		if q.priced() && slices.ContainsFunc(q.eligible, (*Backend).isEmpty) {
			t.model.Forgone.Add(q.forgoneOn(i))
		}
		return
	}
	t.expectation.loads = true
	t.model.Forgone.Store(0)
	if !was.NoAutoload {
		next := *was
		next.Loaded.Value = append(slices.Clip(was.Loaded.Value), q.req.Model)
		b.capacity.described.CompareAndSwap(was, &next)
	}
}

// forgoneOn is what the request loses by sharing the eligible backend i, in bytes of CBR.
func (q *selection) forgoneOn(i int) int64 {
	bytes := int64(q.input.SlotWait(&q.input.Candidates[i]))
	if q.slotView.lost {
		bytes += q.novel(q.held[i])
	}
	return bytes
}
