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
			r.setWeights(name.Draw(t, "model"), &WeightsUpdate{Weights: backend.Weights{Version: name.Draw(t, "version")}}, now)
			r.setUpdated([]string{name.Draw(t, "engine")}, now)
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
	given := stateRecord{Updated: make(map[uint64]stamp)}
	for i := range 2 * maxAdapters {
		given.Adapters = append(given.Adapters, adapterEntry{Model: longest(i, maxNameBytes), Name: longest(i, maxNameBytes), Unloaded: true, At: now})
	}
	for i := range 2 * maxUpdatedModels {
		weights := backend.Weights{Files: longest(i, maxFilesBytes), Version: longest(i, maxNameBytes)}
		given.Weights = append(given.Weights, weightsEntry{longest(i, maxNameBytes), weights.Files, weights, now})
	}
	for i := range 2 * maxUpdatedIDs {
		given.Updated[^uint64(i)] = now
	}
	var tracker StateTracker
	tracker.record.setAdapter("m", "old", false, 1)
	tracker.record.merge(&given)
	tracker.record.setAdapter("m", strings.Repeat("<", 1<<18), false, now)
	if size := len(tracker.Export(nil)); size > 1<<20-1<<10 {
		t.Errorf("the record takes %d bytes", size)
	}
	if tracker.record.adapter("m", "old").At == 0 {
		t.Error("unloaded adapters have displaced a loaded one")
	}
}
