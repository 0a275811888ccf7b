package filewatch

import (
	"context"
	"io/fs"
	"os"
	"slices"
	"time"

	"kvca/internal/memfiles"
	"kvca/proxy/timing"
)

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
