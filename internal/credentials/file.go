// Package credentials follows the files that outgoing connections need: keys, authorities and client certificates.
//
// A [File] holds what was last read from one such file. A [Store] shares files among backends, so that a key of 1,000 engines is
// read once for each poll. A version that is invalid or can't be read is logged once, and the one before it stays in force.
// The package starts no goroutine: its user polls.
package credentials

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"kvca/internal/filewatch"
)

// Format says how to read one kind of file.
type Format[T any] struct {
	// MaxBytes bounds each file.
	MaxBytes int64
	// Parse gets the contents in the order of the paths. Its errors must not quote them.
	Parse func(paths []string, contents [][]byte) (*T, error)
}

// Read returns what the files hold now. It fails if one can't be read, is too long, or is invalid.
func (f Format[T]) Read(paths ...string) (*T, error) {
	contents, err := filewatch.New(f.MaxBytes, paths...).Read()
	if err != nil {
		return nil, err
	}
	return f.Parse(paths, contents)
}

// Follower is a File of any format. Its methods may be called from any goroutine.
type Follower interface {
	// Poll puts a version in force once two calls in a row have seen it. Call it every filewatch.Interval.
	Poll()
	// Reload puts the current version in force at once, as SIGHUP asks. The caller logs its error.
	Reload() error
	// Refused reports whether the latest version is invalid or can't be read.
	Refused() bool
}

// File is the last valid content of a file, or of files that belong together, such as a certificate and its key.
type File[T any] struct {
	setting string
	format  Format[T]
	log     *slog.Logger
	value   atomic.Pointer[T]
	refused atomic.Bool

	mu         sync.Mutex // guards what follows
	watcher    *filewatch.Watcher
	inForce    [][]byte // the contents that value was made of
	unreadable bool
	invalid    bool
}

// NewFile returns a File without content. Call Reload for its first one. setting names it in logs and errors, such as ca_file.
func NewFile[T any](setting string, format Format[T], log *slog.Logger, paths ...string) *File[T] {
	return &File[T]{setting: setting, format: format, log: log, watcher: filewatch.New(format.MaxBytes, paths...)}
}

// Load returns the content in force, which must not be changed. The pointer is another one after each change. It is nil for a nil File,
// and before the first valid content.
func (f *File[T]) Load() *T {
	if f == nil {
		return nil
	}
	return f.value.Load()
}

// Refused implements Follower.
func (f *File[T]) Refused() bool { return f.refused.Load() }

// Reload implements Follower.
func (f *File[T]) Reload() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.apply(f.watcher.Read())
}

// Poll implements Follower.
func (f *File[T]) Poll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	wasUnreadable := f.unreadable
	if err := f.apply(f.watcher.Changed()); err != nil && !(wasUnreadable && f.unreadable) {
		f.log.Error("a file for outgoing connections is invalid; the previous version stays active", "error", err)
	}
}

// apply takes the result of a read, whose contents are nil if nothing has changed. f.mu is held.
func (f *File[T]) apply(contents [][]byte, err error) error {
	f.unreadable = err != nil
	if contents != nil {
		err = f.parse(contents)
		f.invalid = err != nil
	}
	f.refused.Store(f.unreadable || f.invalid)
	if err != nil {
		return fmt.Errorf("%s: %w", f.setting, err)
	}
	return nil
}

// parse puts contents in force, unless they are already. f.mu is held.
func (f *File[T]) parse(contents [][]byte) error {
	if slices.EqualFunc(contents, f.inForce, bytes.Equal) {
		return nil
	}
	value, err := f.format.Parse(f.watcher.Paths(), contents)
	if err != nil {
		return err
	}
	f.inForce = contents
	if f.value.Swap(value) != nil {
		f.log.Info("credentials changed", "setting", f.setting, "file", f.watcher.Paths()[0])
	}
	return nil
}
