package discovery

import (
	"context"
	"errors"
	"os"
	"time"

	"kvca/internal/filewatch"
	"kvca/proxy/backend"
	"kvca/state"
)

const (
	// rereadFaulty is when a file with faults is read again although it has not changed:
	// the files that it names may have.
	rereadFaulty = 30 * time.Second
)

// fileSource follows a list of backends in a file.
type fileSource struct {
	progress
	path   string
	read   filewatch.Stamp // of what was read last, nil for nothing
	readAt time.Time
	bytes  int              // its length
	list   []backend.Config // what counts; nil until there was a list
	err    error            // why the file as a whole can't be used; list stays
	faults error            // of single elements

	// left is what the list had before it became empty, at leftAt: those backends are
	// there for emptyFor.
	left   []backend.Config
	leftAt time.Time
}

func newFile(spec, rest string, q *query, o Options) (Source, error) {
	if rest == "" {
		return nil, errors.New("want file:PATH")
	}
	return &fileSource{progress: newProgress(spec, o), path: rest}, q.end()
}

// Run looks at the file until ctx ends.
func (s *fileSource) Run(ctx context.Context, found func([]backend.Config)) {
	s.poll(ctx, filewatch.Interval, s.ask, found)
}

// ask reads the file if it is another one than before.
func (s *fileSource) ask(ctx context.Context) ([]backend.Config, error) {
	info, err := os.Stat(s.path)
	if err != nil {
		s.read = nil
		return nil, err
	}
	stamp := filewatch.Stamp{info}
	faulty := s.err != nil || s.faults != nil
	if !stamp.Equal(s.read) || faulty && time.Since(s.readAt) >= rereadFaulty {
		if s.list == nil || stamp.Settled(ctx, s.path) {
			if err := s.take(stamp); err != nil {
				return nil, err
			}
		}
	}
	if s.err == nil {
		s.partly(s.faults)
	}
	return s.list, s.err
}

// take reads the file and merges it with what counted before.
func (s *fileSource) take(stamp filewatch.Stamp) error {
	text, err := filewatch.Read(s.path, maxFileBytes)
	if err != nil {
		return err
	}
	if state.NearBound(s.bytes, len(text), maxFileBytes) {
		s.log.Warn("backends file is nearly as long as it may be", "bytes", len(text), "most", maxFileBytes)
	}
	s.read, s.readAt, s.bytes = stamp, time.Now(), len(text)
	elements, err := readList(s.path, text)
	if s.err = err; err != nil {
		return nil
	}
	for _, e := range elements {
		warnOfReaders(s.log, e.key)
	}
	last := s.list
	if len(last) == 0 && time.Since(s.leftAt) < emptyFor {
		last = s.left
	}
	list, faults := mergeList(elements, last)
	if len(list) == 0 && faults != nil {
		s.err = faults // there is no good element
		return nil
	}
	if len(list) == 0 && len(s.list) > 0 {
		s.left, s.leftAt = s.list, time.Now()
	}
	s.list, s.faults = list, faults
	return nil
}
