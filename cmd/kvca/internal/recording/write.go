package recording

import (
	"cmp"
	"encoding/json"
	"io"
	"maps"
	"math"
	"slices"
	"time"

	"kvca/proxy/observe/tap"
)

// Nodes report a request when it ends, and lines are in the order of arrival. So a Writer holds requests
// back, within these bounds. One that took longer is written out of order.
const (
	holdTime     = 2 * time.Minute
	maxHeldBytes = 512 << 20
)

// Writer turns the nodes' batches into a trace. Times count from the recording's start.
type Writer struct {
	// Cursors is the body of the next poll.
	Cursors map[string]tap.Cursor
	// Recorded and Lost count requests.
	Recorded, Lost int

	out       *json.Encoder
	fleetOf   func(model string) Fleet
	described map[string]bool          // models whose fleet is known
	fleets    map[string]*Fleet        // those that are not written yet
	offsets   map[string]time.Duration // from a node's clock to the recording's
	held      []*tap.Request
	heldBytes int
	lostNoted int
	ids       renumberer
}

// NewWriter returns a Writer to out. It calls fleetOf once for each model, at its first request.
func NewWriter(out io.Writer, fleetOf func(model string) Fleet) *Writer {
	return &Writer{
		Cursors: make(map[string]tap.Cursor), out: json.NewEncoder(out), fleetOf: fleetOf,
		described: make(map[string]bool), fleets: make(map[string]*Fleet), offsets: make(map[string]time.Duration),
	}
}

// Add takes the answer to a poll that came at that time, and reports whether a node has more. Its
// errors are those of out.
func (w *Writer) Add(batches map[string]*tap.Batch, now time.Duration) (more bool, err error) {
	if len(w.Cursors) > 2*len(batches)+8 { // nodes that come and go under new names
		maps.DeleteFunc(w.Cursors, func(node string, _ tap.Cursor) bool { return batches[node] == nil })
		maps.DeleteFunc(w.offsets, func(node string, _ time.Duration) bool { return batches[node] == nil })
	}
	for node, b := range batches {
		if b == nil {
			continue
		}
		if offset := now - b.Now; b.Cursor.Boot != w.Cursors[node].Boot || offset < w.offsets[node] { // the fastest answer is the most exact
			w.offsets[node] = offset
		}
		w.Cursors[node], w.Lost, more = b.Cursor, w.Lost+b.Lost, more || b.More
		for _, r := range b.Requests {
			r.Began = max(r.Began+w.offsets[node], 0)
			w.hold(r)
		}
	}
	return more, w.writeUpTo(now - holdTime)
}

func (w *Writer) hold(r *tap.Request) {
	if !w.described[r.Model] {
		fleet := w.fleetOf(r.Model)
		fleet.Policy = r.Policy
		w.described[r.Model], w.fleets[r.Model] = true, &fleet
	}
	place, _ := slices.BinarySearchFunc(w.held, r.Began+1, func(held *tap.Request, at time.Duration) int { return cmp.Compare(held.Began, at) })
	w.held = slices.Insert(w.held, place, r)
	w.heldBytes += r.Size()
	w.Recorded++
}

// Flush writes the requests that are held back.
func (w *Writer) Flush() error { return w.writeUpTo(math.MaxInt64) }

func (w *Writer) writeUpTo(at time.Duration) error {
	for len(w.held) > 0 && (w.held[0].Began <= at || w.heldBytes > maxHeldBytes) {
		r := w.held[0]
		w.held[0], w.held, w.heldBytes = nil, w.held[1:], w.heldBytes-r.Size()
		l := w.ids.line(r)
		l.Fleet, l.Lost, w.lostNoted = w.fleets[r.Model], w.Lost-w.lostNoted, w.Lost
		delete(w.fleets, r.Model)
		if err := w.out.Encode(l); err != nil {
			return err
		}
	}
	return nil
}
