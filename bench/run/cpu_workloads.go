package main

import (
	"fmt"
	"slices"
	"strings"

	"kvca/bench/load"
)

// promptKind says how much of a prompt a gateway has seen before.
type promptKind string

const (
	growingPrompts  promptKind = "growing"
	newPrompts      promptKind = "new"
	repeatedPrompts promptKind = "repeated"
)

var promptKinds = []promptKind{growingPrompts, newPrompts, repeatedPrompts}

// shape is the size of a request, and whether its answer is streamed.
type shape struct {
	name   string
	bytes  int
	stream bool
}

var (
	largeShape = shape{"400 kB", 400_000, false}
	shapes     = []shape{{"2 kB", 2 << 10, false}, {"32 kB", 32 << 10, false}, largeShape, {"2 kB, streamed", 2 << 10, true}}
)

// pacedStreams is the workload that is most like real use. Its cost is that of the chunks, so one kind
// of prompt is enough.
var pacedStreams = workload{newPrompts, shape{"2 kB, paced stream", 2 << 10, true}}

// pacedClients is how many paced streams are open at once.
const pacedClients = 400

// workload is one kind of request whose CPU is measured.
type workload struct {
	kind  promptKind
	shape shape
}

func (w workload) String() string { return string(w.kind) + ", " + w.shape.name }

// requests returns a source for loops of as many clients as connections.
func (w workload) requests(seed uint64) load.Requests {
	if w.kind == growingPrompts {
		return load.Growing(model, w.shape.bytes, w.shape.stream, connections, seed)
	}
	chat := load.Chat(model, w.shape.bytes, w.shape.stream, seed)
	if w == pacedStreams {
		chat = load.Paced(chat)
	}
	if w.kind == newPrompts {
		return load.NewChats(chat)
	}
	// Fake backends forget unmarked bodies once they have seen many, which would look like a small cache.
	return load.Same(load.Marked(chat, 0))
}

// chooseWorkloads returns the workloads whose names contain part, or an error if there is none.
func chooseWorkloads(part string) ([]workload, error) {
	var chosen []workload
	for _, kind := range promptKinds {
		for _, s := range shapes {
			chosen = append(chosen, workload{kind, s})
		}
	}
	chosen = slices.DeleteFunc(append(chosen, pacedStreams), func(w workload) bool { return !strings.Contains(w.String(), part) })
	if len(chosen) == 0 {
		return nil, fmt.Errorf("-only is %q, want a part of a name such as %q", part, workload{growingPrompts, largeShape})
	}
	return chosen, nil
}
