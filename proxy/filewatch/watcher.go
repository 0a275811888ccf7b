package filewatch

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/pem"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"kvca/proxy/timing"
)

// Interval is the time between two polls.
const Interval = 2 * time.Second

// Poll calls check every Interval until ctx ends.
func Poll(ctx context.Context, check func()) {
	for timing.Sleep(ctx, Interval) {
		check()
	}
}

// Watcher follows the contents of files that belong together, such as a certificate and its
// key. It is not safe for concurrent use.
type Watcher struct {
	paths    []string
	maxBytes int64 // of each file
	// These are checksums of the contents last returned, and of those at the last poll.
	returned, polled [sha256.Size]byte
	refused          atomic.Bool
}

// New returns a Watcher for files of at most maxBytes each. Its methods return contents in
// the order of paths.
func New(maxBytes int64, paths ...string) *Watcher { return &Watcher{paths: paths, maxBytes: maxBytes} }

// Paths returns the paths given to New.
func (w *Watcher) Paths() []string { return w.paths }

// Read returns the current contents. Changed does not report them again.
func (w *Watcher) Read() ([][]byte, error) {
	contents, err := w.poll()
	if err == nil {
		w.returned = w.polled
	}
	return contents, err
}

// Changed returns new contents once two calls in a row have seen them, and otherwise nil.
func (w *Watcher) Changed() ([][]byte, error) {
	before := w.polled
	contents, err := w.poll()
	if err != nil || w.polled != before || w.polled == w.returned {
		return nil, err
	}
	w.returned = w.polled
	return contents, nil
}

// Retry makes Changed return the current contents again.
func (w *Watcher) Retry() { clear(w.returned[:]) }

func (w *Watcher) poll() (contents [][]byte, err error) {
	all := sha256.New()
	for _, path := range w.paths {
		content, err := Read(path, w.maxBytes)
		if err != nil {
			return nil, err
		}
		sum := sha256.Sum256(content)
		all.Write(sum[:])
		contents = append(contents, content)
	}
	all.Sum(w.polled[:0])
	return contents, nil
}

// Run calls apply with each change until ctx ends. Unreadable files and contents that apply
// refuses are logged once.
func (w *Watcher) Run(ctx context.Context, log *slog.Logger, apply func(contents [][]byte) error) {
	unreadable, invalid := false, false
	Poll(ctx, func() {
		defer func() { w.refused.Store(unreadable || invalid) }()
		contents, err := w.Changed()
		if err != nil && !unreadable {
			log.Error("cannot read key files; the previous version stays in force", "error", err)
		}
		if unreadable = err != nil; contents == nil {
			return
		}
		err = apply(contents)
		if invalid = err != nil; invalid {
			log.Error("changed key files are invalid; the previous version stays in force", "files", w.paths, "error", err)
		}
	})
}

// Refused reports whether Run can't read the files, or apply has refused their latest contents. Any goroutine may call it.
func (w *Watcher) Refused() bool { return w.refused.Load() }

// CheckPEM returns an error if one of the contents has an incomplete PEM block, as a
// half-written file does. Package pem skips such blocks, so their certificates would vanish
// without an error.
func (w *Watcher) CheckPEM(contents [][]byte) error {
	for i, content := range contents {
		missing := bytes.Count(content, []byte("-----BEGIN "))
		for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
			missing--
		}
		if missing > 0 {
			return fmt.Errorf("%s is truncated: want complete PEM", w.paths[i])
		}
	}
	return nil
}
