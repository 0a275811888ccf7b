package control

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/health"
)

// seenWeights are the weights of the process that began at startedAt, while the model's last update
// was the one at the time at.
type seenWeights struct {
	backend.Weights
	startedAt time.Time
	at        stamp
}

// Judge implements backend.WeightsJudge.
func (t *StateTracker) Judge(b *backend.Backend) health.WeightsState {
	views := t.view(b)
	if len(views) == 0 {
		return health.WeightsNotSet
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.record.judgeWeights(&views[0])
}

// JudgeAll takes engines out of service if they lack their model's weights, and returns the others
// to service.
func JudgeAll(pool *backend.Pool) {
	for _, b := range pool.Backends() {
		b.JudgeWeights()
	}
}

// Verify implements backend.WeightsJudge. The engine has got its weights if it reports the weights
// of the update, or other ones than when it was first asked: a trainer has then updated it
// directly. It takes askTimeout at most.
func (t *StateTracker) Verify(ctx context.Context, b *backend.Backend) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	v := &t.view(b)[0] // the record never becomes empty again
	t.mu.Lock()
	before := t.record.weights(v.model)
	t.mu.Unlock()
	shown, err := b.FetchWeights(ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil || t.record.weights(v.model) != before {
		return
	}
	first, isSeen := t.firstSeen[v.id]
	isSeen = isSeen && first.startedAt.Equal(v.StartedAt) && first.at == before.At
	switch {
	case t.record.proves(v, shown), isSeen && shown != first.Weights && !b.PauseState().IsOccupied():
		at := t.record.confirmAt(v.id, &before, max(stampOf(time.Now()), stampOf(v.StartedAt)))
		t.record.merge(&stateRecord{Updated: map[uint64]stamp{engineKey(v.id): at}})
	case !isSeen && t.firstSeen == nil:
		t.firstSeen = map[string]seenWeights{v.id: {shown, v.StartedAt, before.At}}
	case !isSeen:
		t.firstSeen[v.id] = seenWeights{shown, v.StartedAt, before.At}
	}
}

// IsOneModel reports whether all engines serve the same model, although updates have given it
// several names.
func (t *StateTracker) IsOneModel(pool *backend.Pool) bool {
	views := slices.DeleteFunc(t.view(pool.Backends()...), func(v engineView) bool { return v.model == "" })
	return len(views) > 0 && !slices.ContainsFunc(views, func(v engineView) bool {
		return v.model != views[0].model || len(v.Bases) > 1
	})
}

// modelFor returns the model under which a command is recorded for a target. name is the command's
// model, "" for none. An update for one of an engine's further names is not meant for the engines
// that lack that name. t.mu is held.
func (t *StateTracker) modelFor(b target, name string) string {
	if slices.Contains(b.bases, name) {
		return t.record.modelOfEngine(b.ID(), b.startedAt, []string{name})
	}
	return t.record.modelOfEngine(b.ID(), b.startedAt, b.bases)
}

// noteWeights records a step of an update, and returns that as news. A step that has succeeded at
// no engine of a model changes nothing, so a mistyped path takes no engine out of service.
func (t *StateTracker) noteWeights(r *Request, u *WeightsUpdate, targets []target, results []Result) News {
	views := t.view(r.Pool.Backends()...)
	t.mu.Lock()
	defer t.mu.Unlock()
	byModel := make(map[string]map[string]*Result)
	for i, b := range targets {
		model := t.modelFor(b, r.Model)
		if byModel[model] == nil {
			byModel[model] = make(map[string]*Result)
		}
		byModel[model][b.ID()] = &results[i]
	}
	news := stateRecord{Updated: make(map[uint64]stamp), Failed: make(map[uint64]failedUpdate)}
	for model, ofModel := range byModel {
		if model != "" && slices.ContainsFunc(slices.Collect(maps.Values(ofModel)), func(r *Result) bool { return r.ran }) {
			step := updateReport{WeightsUpdate: u, model: model, results: ofModel, isForAll: !r.IsLocal}
			step.addFleet(views, r.Model)
			t.record.noteStep(&news, &step, stampOf(time.Now()))
		}
	}
	t.record.merge(&news)
	return News{news}
}

// updateReport is the result of one step of an update at the engines of one model.
type updateReport struct {
	*WeightsUpdate
	model   string
	results map[string]*Result // by the engines' IDs
	// isForAll says that no engine was left out on purpose.
	isForAll bool
}

// addFleet records the engines as they are after the step. One that has joined or restarted
// meanwhile has missed it. name is the command's model, "" for none: it leaves out an SGLang that
// lists the model under another name.
func (u *updateReport) addFleet(views []engineView, name string) {
	for _, v := range views {
		switch result := u.results[v.id]; {
		case result != nil && v.StartedAt.After(result.endedAt):
			u.results[v.id] = new(Result)
		case result != nil, v.model != u.model:
		case name == "" || slices.Contains(v.Bases, name):
			u.results[v.id] = new(Result)
		default:
			u.isForAll = false
		}
	}
}

// noteStep adds a step to the news.
func (r *stateRecord) noteStep(news *stateRecord, u *updateReport, now stamp) {
	before := r.weights(u.model)
	e := before.after(u.WeightsUpdate, now)
	since := e.At
	for id, result := range u.results {
		key := engineKey(id)
		_, hasFailed := r.Failed[key]
		lacksPart := u.Step == FinishesUpdate && before.Unfinished && hasFailed
		switch {
		case result.Success && !lacksPart:
			news.Updated[key] = r.confirmAt(id, &before, max(stampOf(result.endedAt), r.Updated[key]+1))
			since = min(since, news.Updated[key])
		case u.Step != NamesVersion:
			news.Failed[key] = failedUpdate{At: max(now, r.Updated[key]+1), Model: hashOf([]byte(u.model))}
		}
	}
	if u.isForAll && u.Step != NamesVersion {
		e.Since = max(e.Since, since)
	}
	news.Weights = append(news.Weights, e)
}

// Forget ends the comparison of the backends' models with their last updates.
func (t *StateTracker) Forget(backends []*backend.Backend) News {
	targets := targetsOf(backends)
	t.mu.Lock()
	defer t.mu.Unlock()
	var news stateRecord
	for _, b := range targets {
		e := t.record.weights(t.record.modelOfEngine(b.ID(), b.startedAt, b.bases))
		if e.isInForce() {
			e.Forgotten = true
			e.At = max(stampOf(time.Now()), e.At+1)
			news.Weights = mergeWeights(news.Weights, []weightsEntry{e})
		}
	}
	t.record.merge(&news)
	return News{news}
}

// News is what a command has added to the record. The zero value is none.
type News struct{ record stateRecord }

// Models returns the names of the models that the news is about.
func (n *News) Models() (names []string) {
	for _, e := range n.record.Weights {
		names = append(names, e.Model)
	}
	return names
}

// enginesPerPart keeps a part of the News below 32 KiB.
const enginesPerPart = 150

// Parts returns the news for the peers' Import, to be sent in order. The last has the update
// itself, so that no peer takes an engine out of service whose success is still on its way.
func (n *News) Parts() (parts []json.RawMessage) {
	r := &n.record
	var records []stateRecord
	for keys := range slices.Chunk(slices.Concat(slices.Collect(maps.Keys(r.Updated)), slices.Collect(maps.Keys(r.Failed))), enginesPerPart) {
		records = append(records, stateRecord{Updated: pick(r.Updated, keys), Failed: pick(r.Failed, keys)})
	}
	for i := range r.Weights {
		if i > 0 || len(records) == 0 {
			records = append(records, stateRecord{})
		}
		records[len(records)-1].Weights = r.Weights[i : i+1]
	}
	for i := range records {
		part, _ := json.Marshal(stateMessage{&records[i]}) // numbers and strings: can't fail
		parts = append(parts, part)
	}
	return parts
}

// pick returns the entries that have one of the keys.
func pick[V any](entries map[uint64]V, keys []uint64) map[uint64]V {
	picked := make(map[uint64]V)
	for _, key := range keys {
		if value, found := entries[key]; found {
			picked[key] = value
		}
	}
	return picked
}
