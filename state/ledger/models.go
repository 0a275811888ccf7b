package ledger

import "kvca/state"

// MaxModels bounds the ModelLoads of one backend.
const MaxModels = 32

// ModelLoad counts one model's requests on a backend that has slots for each model.
type ModelLoad struct {
	// Key is ring.Key of the model's name.
	Key uint64
	// Requests is its part of Load.Active, and ExtraSequences its part of Memory.ExtraSequences.
	Requests, ExtraSequences int64
}

// ModelLoads lists the models that have requests on one backend. It is immutable, and nil has none. A request that it lacks may be
// of any model.
type ModelLoads []ModelLoad

// All returns the list.
func (m *ModelLoads) All() []ModelLoad {
	if m == nil {
		return nil
	}
	return *m
}

// Plus returns the list with a change of one model's counts, which may be negative. It leaves out a model beyond MaxModels.
func (m *ModelLoads) Plus(change ModelLoad) *ModelLoads {
	var next ModelLoads
	for _, load := range m.All() {
		if load.Key != change.Key {
			next = append(next, load)
			continue
		}
		change.Requests += load.Requests
		change.ExtraSequences += load.ExtraSequences
	}
	if change.Requests > 0 && len(next) < MaxModels {
		next = append(next, change)
	}
	if len(next) == 0 {
		return nil
	}
	return &next
}

// Except sums up all models but the one with that key.
func (m *ModelLoads) Except(key uint64) (sum ModelLoad) {
	for _, load := range m.All() {
		if load.Key != key {
			sum.Requests += load.Requests
			sum.ExtraSequences += load.ExtraSequences
		}
	}
	return sum
}

// sumModels adds up the ModelLoads of all nodes on slot s.
func (l *Ledger) sumModels(s state.Slot) (sum *ModelLoads) {
	for _, t := range &l.holders {
		if t == nil {
			continue
		}
		for _, load := range at(t.memory, s).Models.All() {
			load.Requests = min(max(load.Requests, 0), MaxHeld)
			load.ExtraSequences = min(max(load.ExtraSequences, 0), maxContextBytes)
			sum = sum.Plus(load)
		}
	}
	return sum
}
