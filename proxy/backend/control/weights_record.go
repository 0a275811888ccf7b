package control

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/health"
)

// weightsEntry is the last update of a model's weights.
//
// Say an update ends on gpu-1 at 10:00 and on gpu-2 at 10:01, and fails on gpu-3. Since is then
// 10:00. gpu-1 and gpu-2 have the weights until they restart. gpu-3 lacks them, and so does every
// engine that took its last weights before 10:00, or never.
type weightsEntry struct {
	// Model is the model's name before any update. ListedAs is the last path that an update named,
	// since SGLang lists the model under that from then on.
	Model    string `json:"model"`
	ListedAs string `json:"listed_as,omitempty"`
	backend.Weights
	At stamp `json:"at"`
	// Since is the time of the last update which was meant for all engines of the model.
	Since stamp `json:"since,omitempty"`
	// Unfinished says that the update has sent tensors, and that no command has finished it yet.
	Unfinished bool `json:"unfinished,omitempty"`
	// Forgotten says that the operator no longer wants the engines compared with it.
	Forgotten bool `json:"forgotten,omitempty"`
}

func (e *weightsEntry) isInForce() bool { return e.At != 0 && !e.Forgotten }

// failedUpdate is an update that other engines have applied.
type failedUpdate struct {
	At stamp `json:"at"`
	// Model is the hash of the model's name. An SGLang that fails is the only engine that still
	// lists the path of the update before.
	Model uint64 `json:"model"`
}

// failureOf returns the update that the engine's current process has failed.
func (r *stateRecord) failureOf(id string, startedAt time.Time) (f failedUpdate, hasFailed bool) {
	f, hasFailed = r.Failed[engineKey(id)]
	return f, hasFailed && stampOf(startedAt) <= f.At
}

// modelOfEngine is modelOf, and also knows an engine that has failed an update.
func (r *stateRecord) modelOfEngine(id string, startedAt time.Time, bases []string) string {
	model := r.modelOf(bases)
	failure, hasFailed := r.failureOf(id, startedAt)
	if !hasFailed || r.weights(model).At != 0 {
		return model
	}
	for _, e := range r.Weights {
		if hashOf([]byte(e.Model)) == failure.Model {
			return e.Model
		}
	}
	return model
}

// weights returns the entry of a model, which has At 0 if there is none.
func (r *stateRecord) weights(model string) weightsEntry {
	if i := slices.IndexFunc(r.Weights, func(e weightsEntry) bool { return e.Model == model }); i >= 0 {
		return r.Weights[i]
	}
	return weightsEntry{Model: model}
}

// after returns the entry after a further step.
func (e weightsEntry) after(u *WeightsUpdate, now stamp) weightsEntry {
	given := u.Weights
	if !fits(given.Files, maxFilesBytes) {
		given.Files = ""
	}
	if !fits(given.Version, maxNameBytes) {
		given.Version = ""
	}
	if e.Forgotten {
		e = weightsEntry{Model: e.Model, ListedAs: e.ListedAs, At: e.At}
	}
	// A trainer may write the tensors without the gateway.
	if u.Step == LoadsWeights || u.Step == FinishesUpdate && !e.Unfinished {
		e.Weights = backend.Weights{}
	}
	e.Files = cmp.Or(given.Files, e.Files)
	e.Version = cmp.Or(given.Version, e.Version)
	e.ListedAs = cmp.Or(given.Files, e.ListedAs)
	e.Unfinished = u.Step == LoadsWeights && given.Files == ""
	e.At = max(now, e.At+1)
	return e
}

func mergeWeights(own, other []weightsEntry) []weightsEntry {
	other = slices.DeleteFunc(slices.Clone(other), func(e weightsEntry) bool {
		return e.Model == "" || !fits(e.Model, maxNameBytes) || !fits(e.Version, maxNameBytes) ||
			!fits(e.Files, maxFilesBytes) || !fits(e.ListedAs, maxFilesBytes)
	})
	all := slices.Concat(own, other)
	slices.SortFunc(all, func(a, b weightsEntry) int {
		return cmp.Or(cmp.Compare(a.Model, b.Model), cmp.Compare(b.At, a.At),
			cmp.Compare(b.Since, a.Since), trueFirst(a.Forgotten, b.Forgotten), trueFirst(a.Unfinished, b.Unfinished),
			cmp.Compare(a.Version, b.Version), cmp.Compare(a.Files, b.Files), cmp.Compare(a.ListedAs, b.ListedAs))
	})
	all = slices.CompactFunc(all, func(a, b weightsEntry) bool { return a.Model == b.Model })
	slices.SortStableFunc(all, func(a, b weightsEntry) int { return cmp.Compare(b.At, a.At) })
	return all[:min(len(all), maxUpdatedModels)]
}

func (r *stateRecord) mergeUpdated(other map[uint64]stamp) {
	if r.Updated == nil {
		r.Updated = make(map[uint64]stamp)
	}
	for key, at := range other {
		r.Updated[key] = max(r.Updated[key], at)
	}
	keepLatest(r.Updated, maxUpdatedIDs, func(at stamp) stamp { return at })
}

func (r *stateRecord) mergeFailed(other map[uint64]failedUpdate) {
	if r.Failed == nil {
		r.Failed = make(map[uint64]failedUpdate)
	}
	for key, f := range other {
		own := r.Failed[key]
		if cmp.Or(cmp.Compare(f.At, own.At), cmp.Compare(f.Model, own.Model)) > 0 {
			r.Failed[key] = f
		}
	}
	maps.DeleteFunc(r.Failed, func(key uint64, f failedUpdate) bool { return r.Updated[key] >= f.At })
	keepLatest(r.Failed, maxFailedIDs, func(f failedUpdate) stamp { return f.At })
}

// keepLatest deletes all but the n latest entries, in the same way on every node.
func keepLatest[V any](entries map[uint64]V, n int, timeOf func(V) stamp) {
	if len(entries) <= n {
		return
	}
	latestFirst := slices.SortedFunc(maps.Keys(entries), func(a, b uint64) int {
		return cmp.Or(cmp.Compare(timeOf(entries[b]), timeOf(entries[a])), cmp.Compare(a, b))
	})
	for _, key := range latestFirst[n:] {
		delete(entries, key)
	}
}

// judgeWeights says whether the engine's process has applied the last update of its model. An
// engine that has listed no model yet may serve any.
func (r *stateRecord) judgeWeights(v *engineView) health.WeightsState {
	if v.model == "" && slices.ContainsFunc(r.Weights, func(e weightsEntry) bool { return e.isInForce() }) {
		return health.WeightsCurrent
	}
	e := r.weights(v.model)
	if !e.isInForce() {
		return health.WeightsNotSet
	}
	updated, ever := r.Updated[engineKey(v.id)]
	_, hasFailed := r.Failed[engineKey(v.id)]
	if !ever || hasFailed || updated < e.Since || updated < stampOf(v.StartedAt) {
		return health.WeightsLost
	}
	return health.WeightsCurrent
}

// proves reports whether the weights that an engine reports are the weights of its model's last
// update. Its files prove that only if it has started since, because a trainer may overwrite them.
// Nothing proves it for a process that has failed a step, because each part of an update may carry
// the same version.
func (r *stateRecord) proves(v *engineView, shown backend.Weights) bool {
	e, started := r.weights(v.model), stampOf(v.StartedAt)
	if _, hasFailed := r.failureOf(v.id, v.StartedAt); hasFailed {
		return false
	}
	hasVersion := e.Version != "" && shown.Version == e.Version
	hasFiles := e.Files != "" && path.Clean(shown.Files) == path.Clean(e.Files) && started >= e.Since
	return hasVersion || hasFiles
}

// confirmAt returns the time at which to record that the engine has the weights: now, unless a
// clock is ahead.
func (r *stateRecord) confirmAt(id string, e *weightsEntry, now stamp) stamp {
	return max(now, e.Since, r.Failed[engineKey(id)].At)
}
