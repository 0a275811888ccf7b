package discovery

import (
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"kvca/internal/memfiles"
	"kvca/proxy/backend"
	"kvca/proxy/filewatch"
	"kvca/state"
)

const (
	// rereadFaulty is how often an unchanged file with errors is reread: the key files it names may
	// have been fixed.
	rereadFaulty = 30 * time.Second
)

// fileSource follows a list of backends in a file.
type fileSource struct {
	sourceStatus
	path   string
	read   filewatch.Stamp // at the last read, or nil
	readAt time.Time
	bytes  int              // its length
	list   []backend.Config // in effect; nil before the first valid list
	err    error            // why the file as a whole can't be used; list stays
	faults error            // of single elements

	// left is the list before it became empty at leftAt. Its backends stay for emptyGrace.
	left   []backend.Config
	leftAt time.Time
}

func newFile(spec, rest string, q *query, o Options) (Source, error) {
	if rest == "" {
		return nil, errors.New("want file:PATH")
	}
	return &fileSource{sourceStatus: newSourceStatus(spec, o), path: rest}, q.err()
}

// Run polls the file until ctx ends.
func (s *fileSource) Run(ctx context.Context, found func([]backend.Config)) {
	s.poll(ctx, filewatch.Interval, s.lookup, found)
}

// lookup returns the current list, rereading the file if it changed.
func (s *fileSource) lookup(ctx context.Context) ([]backend.Config, error) {
	info, err := memfiles.Stat(os.Stat, s.path)
	if err != nil {
		s.read = nil
		return nil, err
	}
	stamp := filewatch.Stamp{info}
	faulty := s.err != nil || s.faults != nil
	if !stamp.Equal(s.read) || faulty && time.Since(s.readAt) >= rereadFaulty {
		if s.list == nil || stamp.Settled(ctx, s.path) {
			if err := s.load(stamp); err != nil {
				return nil, err
			}
		}
	}
	if s.err == nil {
		s.warnInvalidEntries(s.faults)
	}
	return s.list, s.err
}

// load reads the file and merges it with the previous list.
func (s *fileSource) load(stamp filewatch.Stamp) error {
	text, err := filewatch.Read(s.path, maxFileBytes)
	if err != nil {
		return err
	}
	if state.NearBound(s.bytes, len(text), maxFileBytes) {
		s.log.Warn("backends file is near its size limit", "bytes", len(text), "most", maxFileBytes)
	}
	s.read, s.readAt, s.bytes = stamp, time.Now(), len(text)
	elements, err := readList(s.path, text)
	if s.err = err; err != nil {
		return nil
	}
	for _, e := range elements {
		warnIfWorldReadable(s.log, e.key)
		warnIfWorldReadable(s.log, e.adminKey)
	}
	last := s.list
	if len(last) == 0 && time.Since(s.leftAt) < emptyGrace {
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

// CheckFile returns all errors in the file of a file:PATH spec. It does not check other sources,
// which would need the network.
func CheckFile(spec string) error {
	_, _, err := ListFile(spec)
	return err
}

// ListFile is CheckFile, and also returns the file's valid backends, and how many of the first ones a node takes.
func ListFile(spec string) (list []backend.Config, taken int, err error) {
	path, is := strings.CutPrefix(spec, "file:")
	if !is {
		return nil, 0, nil
	}
	path, _, _ = strings.Cut(path, "?")
	text, err := filewatch.Read(path, maxFileBytes)
	if err != nil {
		return nil, 0, err
	}
	elements, err := readList(path, text)
	if err != nil {
		return nil, 0, err
	}
	var faults []error
	for _, e := range elements {
		faults = append(faults, e.err)
		if e.err == nil {
			list = append(list, e.config)
		}
	}
	return list, min(len(list), maxFound), errors.Join(faults...)
}
