package recording

import (
	"bufio"
	"cmp"
	"encoding/json"
	"io"
	"maps"
	"math"
	"slices"
	"time"

	"kvca/proxy/status/observe/tap"
	"kvca/router"
	"kvca/router/fleet"
)

// Writer turns the nodes' batches into a trace. Times count from the recording's start. The
// recorder polls the nodes, and each responds with a batch of its finished requests. A cursor says
// how far a node has been read, and its Boot changes when that node restarts.
type Writer struct {
	// Cursors is the body of the next poll.
	Cursors map[string]tap.Cursor
	// Recorded and Lost count requests. Unanswered are a part of Recorded.
	Recorded, Unanswered, Lost int
	// OnResize, unless it is nil, is called when a model's number of engines changes.
	OnResize func(model string, from, to int)

	out       *bufio.Writer // keeps its first error
	fleetOf   func(model string) Fleet
	models    map[string]*model
	gateway   Fleet                    // the gateway's settings, which the batches report
	offsets   map[string]time.Duration // from a node's clock to the recording's
	held      []*tap.Request
	heldBytes int
	lostNoted int
	ids       renumberer
}

// Nodes report a request when it ends, and lines are in the order of arrival. So a Writer holds
// requests back, within these bounds. One that took longer is written out of order.
const (
	holdTime     = 2 * time.Minute
	maxHeldBytes = 512 << 20
)

// writeBytes is the size of the write buffer.
const writeBytes = 64 << 10

// model is what a Writer knows of one model.
type model struct {
	policy  string
	engines int           // of the latest fleet
	fleets  []fleetChange // not written yet, oldest first
	answers answerLengths
}

type fleetChange struct {
	at    time.Duration
	fleet Fleet
}

// NewWriter returns a Writer to out. It calls fleetOf for each model that it has seen, at each
// poll.
func NewWriter(out io.Writer, fleetOf func(model string) Fleet) *Writer {
	return &Writer{
		Cursors: make(map[string]tap.Cursor), out: bufio.NewWriterSize(out, writeBytes), fleetOf: fleetOf,
		models: make(map[string]*model), offsets: make(map[string]time.Duration), gateway: Fleet{WithUnanswered: true},
	}
}

// Add processes the response to a poll, which arrived at now, and reports whether a node has more
// requests. It fails only if writing fails.
func (w *Writer) Add(batches map[string]*tap.Batch, now time.Duration) (more bool, err error) {
	if len(w.Cursors) > 2*len(batches)+8 { // nodes that come and go under new names
		maps.DeleteFunc(w.Cursors, func(node string, _ tap.Cursor) bool { return batches[node] == nil })
		maps.DeleteFunc(w.offsets, func(node string, _ time.Duration) bool { return batches[node] == nil })
	}
	for node, b := range batches {
		if b == nil {
			continue
		}
		if offset := now - b.Now; b.Cursor.Boot != w.Cursors[node].Boot || offset < w.offsets[node] { // the fastest response gives the most exact offset
			w.offsets[node] = offset
		}
		w.Cursors[node], w.Lost, more = b.Cursor, w.Lost+b.Lost, more || b.More
		w.gateway.MaxActive = b.MaxActive
		w.gateway.SessionWait = b.SessionWait.Milliseconds() // 0 for auto
		w.gateway.AutoSessionWait = b.SessionWait == router.AutoSessionWait
		w.Unanswered += len(b.Unanswered)
		for _, r := range slices.Concat(b.Requests, b.Unanswered) {
			r.Began = max(r.Began+w.offsets[node], 0)
			w.hold(r)
		}
	}
	w.readFleets(now)
	return more, w.writeUpTo(now - holdTime)
}

// readFleets notes each fleet that is new or has changed its size.
func (w *Writer) readFleets(now time.Duration) {
	for name, m := range w.models {
		change := fleetChange{now, w.fleetOf(name)}
		switch {
		case change.fleet.Engines == m.engines:
			continue
		case m.engines == 0:
			change.at = 0
		case w.OnResize != nil:
			w.OnResize(name, m.engines, change.fleet.Engines)
		}
		m.engines = change.fleet.Engines
		m.fleets = append(m.fleets, change)
	}
}

func (w *Writer) hold(r *tap.Request) {
	m := w.models[r.Model]
	if m == nil {
		m = new(model)
		w.models[r.Model] = m
	}
	m.policy = cmp.Or(r.Policy, m.policy)
	if r.Unanswered == "" {
		m.answers.add(int(cmp.Or(max(r.OutputTokens, 0), r.Chunks)))
	}
	position, _ := slices.BinarySearchFunc(w.held, r.Began+1, func(held *tap.Request, at time.Duration) int { return cmp.Compare(held.Began, at) })
	w.held = slices.Insert(w.held, position, r)
	w.heldBytes += r.Size()
	w.Recorded++
}

// Flush writes the requests that are held back.
func (w *Writer) Flush() error { return w.writeUpTo(math.MaxInt64) }

func (w *Writer) writeUpTo(at time.Duration) error {
	for len(w.held) > 0 && (w.held[0].Began <= at || w.heldBytes > maxHeldBytes) {
		r := w.held[0]
		w.held[0], w.held, w.heldBytes = nil, w.held[1:], w.heldBytes-r.Size()
		if err := json.NewEncoder(w.out).Encode(w.line(r)); err != nil {
			return err
		}
	}
	return w.out.Flush()
}

func (w *Writer) line(r *tap.Request) *Line {
	m := w.models[r.Model]
	// A request that was rejected, abandoned or failed still counts as demand. It gets the length
	// of one of the model's recent responses.
	if r.Unanswered != "" {
		r.Chunks = max(r.Chunks, int64(m.answers.draw(w.ids.lastRequest)))
		r.OutputTokens = -1
	}
	l := w.ids.line(r)
	l.Lost = w.Lost - w.lostNoted
	w.lostNoted = w.Lost
	for ; len(m.fleets) > 0 && m.fleets[0].at <= r.Began; m.fleets = m.fleets[1:] {
		recorded := m.fleets[0].fleet
		recorded.Policy = cmp.Or(m.policy, "cost")
		recorded.MaxActive, recorded.SessionWait, recorded.WithUnanswered = max(w.gateway.MaxActive, 0), w.gateway.SessionWait, w.gateway.WithUnanswered
		recorded.AutoMaxActive = w.gateway.MaxActive == fleet.AutoMaxActive
		recorded.AutoSessionWait = w.gateway.AutoSessionWait
		l.Fleet = &recorded
	}
	return l
}
