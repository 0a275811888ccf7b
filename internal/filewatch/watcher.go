// Package filewatch reads files with a size limit and notices when they change.
//
// It polls, because Kubernetes replaces a mounted file by swapping a link above it. A
// change counts only once the files have stopped changing, since half a file can look like
// a whole one. A [Watcher] compares contents and suits small files such as secrets. A
// [Stamp] compares metadata and suits files that are too large or too many to read at every
// poll. [ReadWhole] reads such files once their stamp has changed.
package filewatch

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"kvca/internal/memfiles"
	"kvca/internal/timing"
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
			log.Error("cannot read key files; the previous version stays active", "error", err)
		}
		if unreadable = err != nil; contents == nil {
			return
		}
		err = apply(contents)
		if invalid = err != nil; invalid {
			log.Error("changed key files are invalid; the previous version stays active", "files", w.paths, "error", err)
		}
	})
}

// Refused reports whether Run can't read the files, or apply has refused their latest contents. Any goroutine may call it.
func (w *Watcher) Refused() bool { return w.refused.Load() }

// Read returns a file's content, or an error if it has more than maxBytes.
func Read(path string, maxBytes int64) ([]byte, error) {
	f, err := open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	content, err := io.ReadAll(io.LimitReader(f, maxBytes+1))
	if int64(len(content)) > maxBytes {
		return nil, fmt.Errorf("%s is longer than %d bytes: want a smaller file", path, maxBytes)
	}
	return content, err
}

func open(path string) (io.ReadCloser, error) {
	if content, found := memfiles.Read(path); found {
		return io.NopCloser(strings.NewReader(content)), nil
	}
	return os.Open(path)
}

// ReadSetting is Read for a message that names the file already: its error continues the
// sentence, as in `"a.key" can't be read`.
func ReadSetting(path string, maxBytes int64) ([]byte, error) {
	content, err := Read(path, maxBytes)
	if _, unreadable := errors.AsType[*fs.PathError](err); unreadable {
		return nil, fmt.Errorf("can't be read (%w): want a readable file", err)
	} else if err != nil {
		return nil, fmt.Errorf("is longer than %d bytes: want a smaller file", maxBytes)
	}
	return content, nil
}

// SettleTime is how long Settled waits for further writes.
const SettleTime = 200 * time.Millisecond

// Stamp identifies a version of some files without reading them. A missing file's entry is
// nil.
type Stamp []fs.FileInfo

// StampOf returns the files' current stamp. It follows links.
func StampOf(paths ...string) Stamp {
	s := make(Stamp, len(paths))
	for i, path := range paths {
		s[i], _ = memfiles.Stat(os.Stat, path) // reading the file reports the error
	}
	return s
}

// Modified returns when the latest of the files was written, or the zero time.
func (s Stamp) Modified() (latest time.Time) {
	for _, info := range s {
		if info != nil && info.ModTime().After(latest) {
			latest = info.ModTime()
		}
	}
	return latest
}

// Equal reports whether no file was written, replaced, created or removed between the stamps.
func (s Stamp) Equal(other Stamp) bool {
	return slices.EqualFunc(s, other, func(a, b fs.FileInfo) bool {
		if a == nil || b == nil {
			return a == b
		}
		return a == b || os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
	})
}

// Settled waits for SettleTime and reports whether the files still have the stamp s. It
// returns false if ctx ends first.
func (s Stamp) Settled(ctx context.Context, paths ...string) bool {
	return timing.Sleep(ctx, SettleTime) && s.Equal(StampOf(paths...))
}
