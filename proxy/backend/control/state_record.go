package control

import (
	"cmp"
	"encoding/json"
	"hash/fnv"
	"slices"
	"time"

	"kvca/proxy/backend/reported"
)

// Bounds of a stateRecord. With them its JSON stays below the 1 MiB that one node can send to
// another.
const (
	maxAdapters      = 1024 // then unloaded ones are dropped, then the oldest
	maxUpdatedModels = 64   // then the oldest are dropped
	maxUpdatedIDs    = 8192 // then the oldest are dropped
	maxFailedIDs     = 1024 // then the oldest are dropped
	maxNameBytes     = 200  // as JSON; a longer name is not recorded
	maxFilesBytes    = 512  // as JSON; a longer path counts as unknown
)

// stamp is a time in Unix milliseconds. Nodes compare theirs, so their clocks must agree within
// seconds.
type stamp int64

func stampOf(t time.Time) stamp { return stamp(t.UnixMilli()) }

// stateRecord is the engine state that commands have set: adapters, and weights. It is a plain
// table: its owner holds the lock and passes in the time. Of two entries with one key the later
// wins, so nodes can merge their records in any order.
type stateRecord struct {
	Adapters []adapterEntry `json:"adapters,omitempty"`
	Weights  []weightsEntry `json:"weights,omitempty"`
	// Updated says when each engine last loaded weights, by the hash of its ID.
	Updated map[uint64]stamp `json:"updated,omitempty"`
	// Failed has the engines that have failed an update since they last loaded weights, by the same
	// hash.
	Failed map[uint64]failedUpdate `json:"failed,omitempty"`
}

// adapterEntry is the last load or unload of an adapter.
type adapterEntry struct {
	Model    string `json:"model"`
	Name     string `json:"name"`
	Unloaded bool   `json:"unloaded,omitempty"`
	At       stamp  `json:"at"`

	listedAt stamp // when this node last saw an engine list it
}

func hashOf(data []byte) uint64 {
	h := fnv.New64a()
	h.Write(data)
	return h.Sum64()
}

func engineKey(id string) uint64 { return hashOf([]byte(id)) }

func fits(text string, maxBytes int) bool {
	encoded, _ := json.Marshal(text) // a string: can't fail
	return len(encoded) <= maxBytes
}

// modelOf returns the name under which the record knows the model of an engine with these base
// names, "" for none.
func (r *stateRecord) modelOf(bases []string) string {
	for _, w := range r.Weights {
		if slices.Contains(bases, w.Model) || slices.Contains(bases, w.ListedAs) {
			return w.Model
		}
	}
	if len(bases) == 0 {
		return ""
	}
	return bases[0]
}

// adapter returns the entry of an adapter, which has At 0 if there is none.
func (r *stateRecord) adapter(model, name string) adapterEntry {
	if i := slices.IndexFunc(r.Adapters, func(e adapterEntry) bool { return e.Model == model && e.Name == name }); i >= 0 {
		return r.Adapters[i]
	}
	return adapterEntry{Model: model, Name: name}
}

func (r *stateRecord) setAdapter(model, name string, unloaded bool, now stamp) {
	e := r.adapter(model, name)
	e.Unloaded = unloaded
	e.At = max(now, e.At+1)
	r.merge(&stateRecord{Adapters: []adapterEntry{e}})
}

// merge takes the later of each entry, and keeps the bounds. Equal contents end in the same order.
func (r *stateRecord) merge(other *stateRecord) {
	if len(other.Adapters) > 0 {
		r.Adapters = mergeAdapters(r.Adapters, other.Adapters)
	}
	r.Weights = mergeWeights(r.Weights, other.Weights)
	r.mergeUpdated(other.Updated)
	r.mergeFailed(other.Failed)
}

func mergeAdapters(own, other []adapterEntry) []adapterEntry {
	other = slices.DeleteFunc(slices.Clone(other), func(e adapterEntry) bool {
		return e.Model == "" || e.Name == "" || !fits(e.Model, maxNameBytes) || !fits(e.Name, maxNameBytes)
	})
	all := slices.Concat(own, other)
	byKey := func(a, b adapterEntry) int { return cmp.Or(cmp.Compare(a.Model, b.Model), cmp.Compare(a.Name, b.Name)) }
	// Of equal entries this node's entry stays, with its listedAt.
	slices.SortStableFunc(all, func(a, b adapterEntry) int { return cmp.Or(byKey(a, b), cmp.Compare(b.At, a.At), loadedFirst(a, b)) })
	all = slices.CompactFunc(all, func(a, b adapterEntry) bool { return byKey(a, b) == 0 })
	slices.SortStableFunc(all, func(a, b adapterEntry) int { return cmp.Or(loadedFirst(a, b), cmp.Compare(b.At, a.At)) })
	return all[:min(len(all), maxAdapters)]
}

func loadedFirst(a, b adapterEntry) int { return trueFirst(!a.Unloaded, !b.Unloaded) }

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// unloadSettles is how long an adapter must have been unloaded at the engines directly before the
// record follows. A shorter absence may be a restart that has not been noticed yet, or the first
// half of a replacement.
const unloadSettles = time.Minute

// Loss is what an engine lacks of the state that commands have set for its model.
type Loss struct {
	Backend, Model string
	// Adapters are the names of the adapters that the engine lacks, sorted.
	Adapters []string
	// Weights says that the engine lacks the weights of the last update, and so gets no requests.
	Weights bool
}

// engineView is one engine as a check sees it.
type engineView struct {
	reported.Inventory
	id    string
	model string // see stateRecord.modelOfEngine
}

func (v *engineView) serves(model string) bool {
	return v.model == model || slices.Contains(v.Bases, model)
}

func (v *engineView) lists(e *adapterEntry) bool {
	_, listed := v.Adapters[e.Name]
	return listed
}

// unloadedAt returns when the engine was found to have dropped the adapter while it ran, 0 if it
// has not.
func (v *engineView) unloadedAt(e *adapterEntry) stamp {
	if at, unloaded := v.Unloaded[e.Name]; unloaded {
		return stampOf(at)
	}
	return 0
}

// lostAdapters returns the names of the loaded adapters that the engine lacks, unless it has
// unloaded them since. A list from before the load proves nothing.
func (r *stateRecord) lostAdapters(v *engineView) (names []string) {
	for i := range r.Adapters {
		e := &r.Adapters[i]
		if !e.Unloaded && v.serves(e.Model) && stampOf(v.ListedAt) >= e.At && !v.lists(e) && v.unloadedAt(e) < e.At {
			names = append(names, e.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// followUnloads records the adapters that were unloaded without the gateway, at the last engine
// that listed them.
func (r *stateRecord) followUnloads(views []engineView, now stamp) {
	var gone stateRecord
	for i := range r.Adapters {
		e := &r.Adapters[i]
		if e.Unloaded {
			continue
		}
		var unloadedAt stamp
		for j := range views {
			switch v := &views[j]; {
			case !v.serves(e.Model):
			case v.lists(e):
				e.listedAt = max(e.listedAt, stampOf(v.ListedAt))
			default:
				unloadedAt = max(unloadedAt, v.unloadedAt(e))
			}
		}
		if unloadedAt > max(e.listedAt, e.At) && now-unloadedAt >= stamp(unloadSettles.Milliseconds()) {
			// A later load at another node wins over this time.
			gone.Adapters = append(gone.Adapters, adapterEntry{Model: e.Model, Name: e.Name, Unloaded: true, At: e.At + 1})
		}
	}
	r.merge(&gone)
}
