package control

import (
	"bytes"
	"context"
	"path"
	"slices"
	"time"

	"kvca/internal/panics"
	"kvca/proxy/backend/reported"
)

// AdapterAction is what a command does with the adapter that its body names in lora_name.
type AdapterAction uint8

// The actions.
const (
	NoAdapter AdapterAction = iota
	LoadsAdapter
	UnloadsAdapter
)

// askTimeout bounds a request for an engine's adapters or weights.
const askTimeout = 2 * time.Second

// These are the messages with which vLLM and SGLang reject a name that they have, and one that they
// lack.
var (
	nameTakenWords   = []string{"already been loaded", "is already loaded", "already exists"}
	nameUnknownWords = []string{"cannot be found", "does not exist"}
)

// adapterArguments are the arguments of a load or an unload. files is "" unless the engine reads
// the adapter from a path.
type adapterArguments struct{ name, files string }

func readAdapter(a Arguments) adapterArguments {
	return adapterArguments{name: a.text("lora_name"), files: a.text("lora_path")}
}

// finishLoad corrects the results of a load, and records it for the models of the engines that list
// the adapter afterwards. So an engine that later lacks the adapter can be found. It takes
// askTimeout at most. An engine that rejects because it is in the wanted state already counts as a
// success.
func (t *StateTracker) finishLoad(ctx context.Context, targets []target, adapter adapterArguments, results []Result) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	listed := make([]bool, len(targets))
	var asking panics.Group
	for i, b := range targets {
		if r := &results[i]; r.Success || r.refusesWith(nameTakenWords) {
			asking.Go(func() { listed[i] = confirmLoad(ctx, b, adapter, r) })
		}
	}
	asking.Wait()
	var holders []target
	for i, b := range targets {
		if listed[i] {
			holders = append(holders, b)
		}
	}
	t.noteAdapter(holders, adapter.name, LoadsAdapter, time.Now())
}

// confirmLoad reports whether the engine lists the adapter that it was to load. If it has rejected
// the name, and has the adapter from the same path, its result becomes a success. An adapter of
// that name from another path stays a failure, with a clearer text.
func confirmLoad(ctx context.Context, b target, adapter adapterArguments, r *Result) bool {
	adapters, err := b.FetchAdapters(ctx)
	files, listed := adapters[reported.AdapterName(b.Reported().Models.Base(), adapter.name)]
	switch {
	case err != nil || !listed:
		return false
	case r.Success, files == "", adapter.files == "":
	case path.Clean(files) == path.Clean(adapter.files):
		r.markUnchanged()
	default:
		r.Error = "the engine has an adapter of that name from other files: unload it first"
	}
	return r.Success
}

// finishUnload records an unload, and turns the rejections of engines that lack the adapter into
// successes. The rejections remain if no engine had it and no command has loaded it, since its name
// is then likely to be mistyped.
func (t *StateTracker) finishUnload(targets []target, adapter adapterArguments, results []Result) {
	if len(succeeded(targets, results)) == 0 && !t.isLoaded(targets, adapter.name) {
		return
	}
	for i := range results {
		if results[i].refusesWith(nameUnknownWords) {
			results[i].markUnchanged()
		}
	}
	t.noteAdapter(succeeded(targets, results), adapter.name, UnloadsAdapter, time.Now())
}

// refusesWith reports whether the engine has responded with a client error that has one of the
// words.
func (r *Result) refusesWith(words []string) bool {
	return r.Status/100 == 4 && slices.ContainsFunc(words, func(word string) bool { return bytes.Contains(r.Response, []byte(word)) })
}

func (r *Result) markUnchanged() {
	r.Success = true
	r.Unchanged = true
	r.Error = ""
}
