package control

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvca/proxy/backend"
)

func TestNodesAgreeAfterOneExchange(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var a, b StateTracker
		name := rapid.SampledFrom([]string{"x", "y"})
		for range rapid.IntRange(0, 12).Draw(t, "commands") {
			r := &rapid.SampledFrom([]*StateTracker{&a, &b}).Draw(t, "node").record
			now := stamp(rapid.IntRange(1, 3).Draw(t, "time"))
			r.setAdapter(name.Draw(t, "model"), name.Draw(t, "adapter"), rapid.Bool().Draw(t, "unloaded"), now)
			update := &WeightsUpdate{Weights: backend.Weights{Version: name.Draw(t, "version")}, Step: UpdateStep(rapid.IntRange(0, 2).Draw(t, "step"))}
			e := r.weights(name.Draw(t, "model")).after(update, now)
			e.Since = stamp(rapid.IntRange(0, 1).Draw(t, "since"))
			e.Forgotten = rapid.Bool().Draw(t, "forgotten")
			r.merge(&stateRecord{
				Weights: []weightsEntry{e},
				Updated: map[uint64]stamp{engineKey(name.Draw(t, "engine")): now},
				Failed:  map[uint64]failedUpdate{engineKey(name.Draw(t, "failed engine")): {At: now, Model: engineKey(e.Model)}},
			})
		}
		ofA, ofB := a.Export(b.Digest()), b.Export(a.Digest())
		a.Import(ofB)
		b.Import(ofA)
		if rest := a.Export(b.Digest()); rest != nil {
			t.Fatalf("%s differs from %s", rest, b.Export(nil))
		}
	})
}

func TestUnloadWinsOverAPeersEarlierLoad(t *testing.T) {
	var a, b StateTracker
	a.record.setAdapter("m", "sql", false, 1000)
	b.Import(a.Export(nil))
	b.record.setAdapter("m", "sql", true, 900) // its clock is behind
	b.Import(a.Export(nil))
	if e := b.record.adapter("m", "sql"); !e.Unloaded {
		t.Errorf("got %+v, want it unloaded", e)
	}
}

func TestImportIgnoresOtherReports(t *testing.T) {
	var tracker StateTracker
	before := tracker.Digest()
	for _, report := range []string{"", "\x00\x01", `{"seconds":[]}`, `{"engine_state":{"adapters":[{"at":1}],"weights":[{"at":1}]}}`} {
		tracker.Import([]byte(report))
	}
	if !bytes.Equal(tracker.Digest(), before) {
		t.Errorf("the record has become %s", tracker.Export(nil))
	}
}

func TestFullRecordFitsAFrameAndKeepsLoadedAdapters(t *testing.T) {
	const now = stamp(1) << 42
	longest := func(i, size int) string { return fmt.Sprintf("%0*d", size-len(`""`), i) }
	given := stateRecord{Updated: make(map[uint64]stamp), Failed: make(map[uint64]failedUpdate)}
	for i := range 2 * maxAdapters {
		given.Adapters = append(given.Adapters, adapterEntry{Model: longest(i, maxNameBytes), Name: longest(i, maxNameBytes), Unloaded: true, At: now})
	}
	for i := range 2 * maxUpdatedModels {
		weights := backend.Weights{Files: longest(i, maxFilesBytes), Version: longest(i, maxNameBytes)}
		given.Weights = append(given.Weights, weightsEntry{longest(i, maxNameBytes), weights.Files, weights, now, now, true, true})
	}
	for i := range 2 * maxUpdatedIDs {
		given.Updated[^uint64(i)] = now
		given.Failed[^uint64(i)] = failedUpdate{At: now + 1, Model: ^uint64(0)}
	}
	var tracker StateTracker
	tracker.record.setAdapter("m", "old", false, 1)
	tracker.record.merge(&given)
	tracker.record.setAdapter("m", strings.Repeat("<", 1<<18), false, now)
	if size := len(tracker.Export(nil)); size > 1<<20-1<<10 {
		t.Errorf("the record takes %d bytes", size)
	}
	for _, part := range (&News{tracker.record}).Parts() {
		if len(part) > 32<<10-100 {
			t.Fatalf("a part of the news takes %d bytes", len(part))
		}
	}
	if tracker.record.adapter("m", "old").At == 0 {
		t.Error("unloaded adapters have displaced a loaded one")
	}
}
