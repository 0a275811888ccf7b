package control

import (
	"path"
	"slices"
	"time"

	"kvca/proxy/backend"
)

// unloadSettles is how long an adapter must have been unloaded at the engines directly before the record follows. A
// shorter absence may be a restart that has not been noticed yet, or the first half of a replacement.
const unloadSettles = time.Minute

// Loss is what an engine lacks of the state that commands have set for its model.
type Loss struct {
	Backend, Model string
	// Adapters are the names of those that it lacks, sorted.
	Adapters []string
	// Weights says that it has not taken an update since its start.
	Weights bool
}

// engineView is one engine as a check sees it.
type engineView struct {
	backend.Inventory
	id    string
	model string // see stateRecord.modelOf
}

func (v *engineView) serves(model string) bool {
	return v.model == model || slices.Contains(v.Bases, model)
}

func (v *engineView) lists(e *adapterEntry) bool {
	_, listed := v.Adapters[e.Name]
	return listed
}

// unloadedAt returns when the engine was found to have dropped the adapter while it ran, 0 if it has not.
func (v *engineView) unloadedAt(e *adapterEntry) stamp {
	if at, unloaded := v.Unloaded[e.Name]; unloaded {
		return stampOf(at)
	}
	return 0
}

// lostAdapters returns the names of the loaded adapters that the engine lacks, unless it has unloaded them since. A list
// from before the load proves nothing.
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

// followUnloads records the adapters that were unloaded past the gateway, at the last engine that listed them.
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

// missedWeights reports whether the engine's model has had an update, and the engine has taken none since its start.
func (r *stateRecord) missedWeights(v *engineView) bool {
	if r.weights(v.model).At == 0 {
		return false
	}
	updated, ever := r.Updated[engineKey(v.id)]
	return !ever || stampOf(v.StartedAt) > updated
}

// sameWeights reports whether both have the same version or the same files.
func sameWeights(a, b backend.Weights) bool {
	return a.Version != "" && a.Version == b.Version || a.Files != "" && path.Clean(a.Files) == path.Clean(b.Files)
}
