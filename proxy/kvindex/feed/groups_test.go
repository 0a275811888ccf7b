package feed

import (
	"bytes"
	"encoding/json"
	"os"
	"testing"

	"kvca/state/kvindex"
)

// recordedRequest is a line of a file in testdata/groups.
type recordedRequest struct {
	What    string
	Prompt  []uint32
	Cached  int `json:"cached_tokens"`
	Batches [][]byte
}

func readRecorded(t *testing.T, name string) (requests []recordedRequest) {
	t.Helper()
	data, err := os.ReadFile("testdata/groups/" + name + ".jsonl")
	if err != nil {
		t.Fatal(err)
	}
	for line := range bytes.Lines(data) {
		var r recordedRequest
		if err := json.Unmarshal(line, &r); err != nil {
			t.Fatal(err)
		}
		requests = append(requests, r)
	}
	return requests[1:]
}

// indexedEngine applies an engine's batches to an index.
type indexedEngine struct {
	index   *kvindex.Index
	applier applier
}

func newIndexedEngine(t *testing.T) *indexedEngine {
	t.Helper()
	index, err := kvindex.New(kvindex.Config{MaxBytes: kvindex.MinBytes})
	if err != nil {
		t.Fatal(err)
	}
	source, err := index.Open(kvindex.Origin{})
	if err != nil {
		t.Fatal(err)
	}
	source.SetLive(true)
	return &indexedEngine{index, applier{sink: source, counts: &Counts{}}}
}

func (e *indexedEngine) apply(t *testing.T, r recordedRequest) {
	t.Helper()
	for _, batch := range r.Batches {
		if o, err := e.applier.apply(batch); o == damaged || o == regrouped {
			t.Fatalf("%s: outcome %d, %v", r.What, o, err)
		}
	}
}

func (e *indexedEngine) predict(prompt []uint32) kvindex.Match {
	var result kvindex.Result
	e.index.Lookup(&kvindex.Prompt{Tokens: prompt}, &result)
	m, _ := result.Of(0)
	return m
}

func TestIndexPredictsRecordedHits(t *testing.T) {
	// With speculative decoding the engine computes the last block of a hit again.
	for name, unused := range map[string]int{"hybrid": 0, "window": 0, "drafting": 32} {
		engine := newIndexedEngine(t)
		for _, r := range readRecorded(t, name) {
			if got := engine.predict(r.Prompt).Tokens; max(got-unused, 0) != r.Cached {
				t.Errorf("%s, %s: predicted %d tokens, the engine had %d", name, r.What, got, r.Cached)
			}
			engine.apply(t, r)
		}
	}
}

func TestPartialBlockDoesNotSetBlockSize(t *testing.T) {
	engine, requests := newIndexedEngine(t), readRecorded(t, "hybrid-match-unit")
	short, long := requests[0], requests[1]
	engine.apply(t, short)
	engine.apply(t, long)
	if m := engine.predict(long.Prompt); m.BlockSize != 544 || m.Tokens != 3*544 {
		t.Errorf("predicted %d tokens in blocks of %d, want three blocks of 544", m.Tokens, m.BlockSize)
	}
}
