package control

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/health"
	"kvca/proxy/backend/reported"
)

// StateTracker remembers the adapters and weights that commands have set, and finds the engines
// that lack them, as after a restart. It tracks models, so it also finds an engine that has
// replaced another. Nodes merge what they remember, which lasts as long as one of them runs. The
// zero value is ready, and safe for concurrent use.
type StateTracker struct {
	mu     sync.Mutex
	record stateRecord
	losses []Loss // replaced, never changed

	// firstSeen has the weights that engines showed when they were first found to lack an update,
	// by ID. Check removes the engines that have left the pool.
	firstSeen map[string]seenWeights
}

// target is an engine that gets a command. bases are its names before that, since an update may
// change them.
type target struct {
	*backend.Backend
	bases     []string
	startedAt time.Time
}

// models returns the distinct models of the targets. t.mu is held.
func (t *StateTracker) models(targets []target) (models []string) {
	for _, b := range targets {
		if model := t.record.modelOfEngine(b.ID(), b.startedAt, b.bases); !slices.Contains(models, model) {
			models = append(models, model)
		}
	}
	return models
}

// isLoaded reports whether a command has loaded the adapter for a model of the targets.
func (t *StateTracker) isLoaded(targets []target, name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.models(targets), func(model string) bool {
		e := t.record.adapter(model, reported.AdapterName(model, name))
		return e.At != 0 && !e.Unloaded
	})
}

// noteAdapter records a load or an unload that has succeeded at the targets.
func (t *StateTracker) noteAdapter(targets []target, name string, action AdapterAction, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, model := range t.models(targets) {
		t.record.setAdapter(model, reported.AdapterName(model, name), action == UnloadsAdapter, stampOf(now))
	}
}

// Losses returns what the last Check has found, in the order of the engines' IDs. The slice must
// not be changed.
func (t *StateTracker) Losses() []Loss {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.losses
}

// Check compares the engines with the record, for Losses.
func (t *StateTracker) Check(pool *backend.Pool) {
	views := t.view(pool.Backends()...)
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.firstSeen, func(id string, _ seenWeights) bool {
		return !slices.ContainsFunc(views, func(v engineView) bool { return v.id == id })
	})
	t.record.followUnloads(views, stampOf(time.Now()))
	t.losses = nil
	for i := range views {
		v := &views[i]
		loss := Loss{Backend: v.id, Model: v.model, Adapters: t.record.lostAdapters(v), Weights: t.record.judgeWeights(v) == health.WeightsLost}
		if loss.Weights || len(loss.Adapters) > 0 {
			t.losses = append(t.losses, loss)
		}
	}
}

// view describes the engines, and none while nothing is recorded.
func (t *StateTracker) view(backends ...*backend.Backend) (views []engineView) {
	t.mu.Lock()
	empty := len(t.record.Adapters)+len(t.record.Weights) == 0
	t.mu.Unlock()
	if empty {
		return nil
	}
	for _, b := range backends {
		views = append(views, engineView{Inventory: b.Reported().Inventory(), id: b.ID()})
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range views {
		views[i].model = t.record.modelOfEngine(views[i].id, views[i].StartedAt, views[i].Bases)
	}
	return views
}

// stateMessage is a node's record as it is sent to a peer.
type stateMessage struct {
	Record *stateRecord `json:"engine_state"`
}

// Digest returns eight bytes that are equal on nodes with equal records.
func (t *StateTracker) Digest() []byte { return digestOf(t.encode()) }

// Export returns the record for a peer's Import, in less than 1 MiB. It returns nil if the peer's
// Digest is this node's.
func (t *StateTracker) Export(peerDigest []byte) []byte {
	message := t.encode()
	if bytes.Equal(digestOf(message), peerDigest) {
		return nil
	}
	return message
}

// Import merges a peer's Export, or a part of its news. It ignores anything else. Call JudgeAll
// afterwards.
func (t *StateTracker) Import(export []byte) {
	var message stateMessage
	if json.Unmarshal(export, &message) != nil || message.Record == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.record.merge(message.Record)
}

func (t *StateTracker) encode() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	message, _ := json.Marshal(stateMessage{&t.record}) // numbers and strings: can't fail
	return message
}

func digestOf(message []byte) []byte { return binary.LittleEndian.AppendUint64(nil, hashOf(message)) }
