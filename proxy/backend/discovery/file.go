package discovery

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"kvca/internal/document"
	"kvca/internal/filewatch"
	"kvca/internal/memfiles"
	"kvca/proxy/backend"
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
	text   []byte           // of the last read
	list   []backend.Config // in effect; nil before the first valid list
	err    error            // why the file as a whole can't be used; list stays
	faults error            // errors in single elements

	// left is the list before it became empty at leftAt. Its backends stay for emptyGrace.
	left   []backend.Config
	leftAt time.Time
}

func newFile(spec, rest string, q *specOptions, o Options) (Source, error) {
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
		// The first list is needed at once.
		whole, isWhole := filewatch.Version{Stamp: stamp, Contents: make([][]byte, 1)}, s.list == nil
		if !isWhole {
			whole, isWhole = filewatch.ReadChanged(ctx, s.path, maxFileBytes, s.text)
		}
		if isWhole {
			if err := s.load(whole.Stamp, whole.Contents[0]); err != nil {
				return nil, err
			}
		}
	}
	if s.err == nil {
		s.warnInvalidEntries(s.faults)
	}
	return s.list, s.err
}

// load merges the file's text with the previous list. It reads the file if text is nil.
func (s *fileSource) load(stamp filewatch.Stamp, text []byte) (err error) {
	if text == nil {
		if text, err = filewatch.Read(s.path, maxFileBytes); err != nil {
			return err
		}
	}
	if state.NearBound(len(s.text), len(text), maxFileBytes) {
		s.log.Warn("backends file is near its size limit", "bytes", len(text), "most", maxFileBytes)
	}
	if !slices.Equal(text, s.text) {
		for _, warning := range document.FileVariableWarnings(s.path, text) {
			s.log.Warn("backends file refers to a variable", "warning", warning)
		}
	}
	s.read, s.readAt, s.text = stamp, time.Now(), text
	elements, err := readList(s.path, text)
	if s.err = err; err != nil {
		return nil
	}
	for _, e := range elements {
		warnIfWorldReadable(s.log, e.key)
		warnIfWorldReadable(s.log, e.adminKey)
		warnIfWorldReadable(s.log, e.config.ClientKeyFile)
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

// ListFile returns the valid backends in the file of a file:PATH spec, how many of the first ones a
// node takes, and all errors in the file. It does not check other sources, which would need the
// network.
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

// mergeList returns the backends of a file in which some elements may be invalid, and their errors.
// An invalid element keeps its backend's configuration from last, the previous list. If it matches
// no backend there, all backends missing from the file are kept.
func mergeList(elements []element, last []backend.Config) ([]backend.Config, error) {
	list := []backend.Config{}
	position := make(map[string]int, len(elements)) // index in list, by ID
	add := func(c backend.Config) {
		position[c.ID] = len(list)
		list = append(list, c)
	}
	for _, e := range elements {
		if e.err == nil {
			add(e.config)
		}
	}
	var faults []error
	unclear := false
	for _, e := range elements {
		if e.err == nil {
			continue
		}
		faults = append(faults, e.err)
		before, found := e.findPrevious(last, position)
		i, listed := position[before.ID]
		switch {
		case !found:
			unclear = true
		case !listed:
			add(before)
		case e.config.ID == before.ID: // a duplicate ID: keep the previous configuration
			list[i] = before
		}
	}
	if !unclear {
		return list, joinFaults(faults)
	}
	var missing []string
	for _, c := range last {
		if _, listed := position[c.ID]; !listed {
			add(c)
			missing = append(missing, c.ID)
		}
	}
	if len(missing) > 0 {
		faults = append([]error{fmt.Errorf("an invalid entry may refer to any backend missing from the file, so these stay until it is fixed: %s", document.JoinNames(missing))}, faults...)
	}
	return list, joinFaults(faults)
}

// findPrevious returns the backend in last that an invalid element refers to by ID, URL or default
// ID. It prefers one that no other element lists.
func (e element) findPrevious(last []backend.Config, listed map[string]int) (backend.Config, bool) {
	url := strings.TrimRight(e.config.URL, "/")
	byURL, err := backend.Config{URL: e.config.URL}.Complete()
	means := func(c backend.Config) bool {
		return c.ID == e.config.ID || url != "" && strings.TrimRight(c.URL, "/") == url || err == nil && c.ID == byURL.ID
	}
	i := slices.IndexFunc(last, func(c backend.Config) bool {
		_, taken := listed[c.ID]
		return !taken && means(c)
	})
	if i < 0 {
		i = slices.IndexFunc(last, means)
	}
	if i < 0 {
		return backend.Config{}, false
	}
	return last[i], true
}

// joinFaults joins the first errors and counts the others.
func joinFaults(faults []error) error {
	const most = 50
	if more := len(faults) - most; more > 0 {
		faults = append(faults[:most:most], fmt.Errorf("and %d more errors", more))
	}
	return errors.Join(faults...)
}

// element is one backend of a list as its file has it.
type element struct {
	config   backend.Config // if invalid, only the ID and URL that could be read
	key      string         // its API key file, or ""
	adminKey string         // its admin key file, or ""
	err      error          // nil if valid
}

// readList parses a YAML or JSON list of backends. The error concerns the whole text; each element
// carries its own. An empty text is an error, because a failed export or a full disk leaves one. An
// empty list is [].
func readList(position string, text []byte) ([]element, error) {
	top, faults := document.Read(text)
	if len(faults) > 0 {
		return nil, fmt.Errorf("%s: %w", position, faults[0])
	}
	switch {
	case top.Kind == document.Nothing:
		return nil, fmt.Errorf("%s: is empty: want a list of backends, or [] for none", position)
	case top.Kind != document.Sequence && top.Of("url").Kind != document.Scalar:
		return nil, fmt.Errorf("%s: contains %s: want a list of backends, such as - url: http://10.0.0.1:8000", position, top.Is())
	}
	values, _ := top.Elements()
	list := make([]element, len(values))
	lines := make(map[string]int, len(values))
	keys := append(BackendKeys(), drainingKey)
	for i, v := range values {
		c, keyFile, wrong := readBackend(v, keys)
		if len(wrong) == 0 && lines[c.ID] > 0 {
			wrong = []EntryFault{{v.Line, "id", fmt.Sprintf("%q is already on line %d: want a unique id", c.ID, lines[c.ID])}}
		}
		e := element{config: c, key: keyFile, adminKey: v.Of(AdminKeyFileKey).Text}
		if len(wrong) == 0 {
			lines[c.ID] = v.Line
		} else {
			e.config = backend.Config{ID: identity(v, "id"), URL: identity(v, "url")}
		}
		for _, fault := range wrong {
			e.err = errors.Join(e.err, fmt.Errorf("%s: %w", position, fault))
		}
		list[i] = e
	}
	return list, nil
}

// identity returns the id or url of an invalid element, or "".
func identity(v document.Value, key string) string {
	if v.Kind == document.Scalar {
		v = splitShort(v)
	}
	return v.Of(key).Text
}
