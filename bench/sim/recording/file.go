package recording

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
)

// file reads the requests of a file. The first pass checks and surveys all lines. A second one, if
// it is needed, fetches those that are wanted. The calls come in this order: detect, firstPass with
// the line that detect returns, and recording, which makes the second pass if one is needed.
type file struct {
	options Options
	// again is the seekable file for the second pass, or nil for a pipe.
	again    io.ReadSeeker
	text     *text
	format   format
	survey   *survey
	prefixes recentPrefixes
	remarks  remarks
	damage   damage
	unplayed int // skipped lines that may have been real requests
	cutOff   int // the line in which the file is truncated, or 0
	// entries has all requests so far, until they take more than maxKept bytes. It is nil from then
	// on.
	entries        []*entry
	bytes, maxKept int64
}

// These limit the memory for a file's requests, as entry.demand counts it.
const (
	// maxWholeBytes is for Options.Whole, and for a pipe, which can be read only once.
	maxWholeBytes = 2 << 30
	// maxOnePassBytes is how much the first pass keeps. A larger file is read a second time.
	maxOnePassBytes = 32 << 20
)

// firstPass reads the line, and all that follow it.
func (f *file) firstPass(line []byte) (err error) {
	for full := false; err == nil && !full; {
		full, err = f.add(line)
		if err == nil && !full {
			line, err = f.text.next()
		}
	}
	switch {
	case err == io.EOF:
		return nil
	case f.isCutOff(err) && len(f.survey.models) > 0:
		f.cutOff = f.text.number
		return nil
	}
	return err
}

// isCutOff reports whether the latest line's error is due to a truncated file.
func (f *file) isCutOff(err error) bool {
	var syntax *json.SyntaxError
	var short shortRowError
	return err == errCutOff || f.text.unfinished && (errors.As(err, &syntax) || errors.As(err, &short))
}

// parse returns the request of the latest line, nil if it has none.
func (f *file) parse(line []byte) (*entry, error) {
	e := &entry{number: f.text.number}
	if _, isTable := f.format.(*table); !isTable {
		line = withoutPrefix(line)
	}
	if keep, err := f.format.parse(line, e); !keep || err != nil {
		return nil, err
	}
	f.prefixes.setRepeated(e)
	return e, nil
}

// add processes a line in the first pass, and reports whether to stop reading.
func (f *file) add(line []byte) (full bool, err error) {
	o := &f.options
	if o.Progress != nil {
		o.Progress.Add(1)
	}
	number := f.text.number // a table's row may span further lines
	e, err := f.parse(line)
	if skip, ok := errors.AsType[skipError](err); ok && !f.isCutOff(err) {
		f.remarks.add("skipped: "+skip.reason, number)
		if skip.damaged {
			f.damage.add(number, skip.cause)
		}
		if !skip.noLoad {
			f.unplayed++
		}
		err = nil
	}
	if e == nil {
		return f.survey.requests == 0 && f.damage.lines == hopelessLines, cmp.Or(err, f.text.checkPacking(f.bytes))
	}
	if e.remark != "" {
		f.remarks.add(e.remark, e.number)
	}
	if err := cmp.Or(f.survey.add(e), f.keep(e)); err != nil {
		return false, err
	}
	wanted := o.From == Moment{} && (o.Model == "" || o.Model == e.Model)
	return wanted && f.survey.models[e.Model].requests == o.Limit, f.text.checkPacking(f.bytes)
}

func (f *file) keep(e *entry) error {
	f.bytes += e.demand().bytes
	switch {
	case f.bytes <= f.maxKept:
		f.entries = append(f.entries, e)
	case f.again == nil:
		return fmt.Errorf("the requests up to here take %d GiB of memory, and a pipe can't be read twice: want a file", maxWholeBytes>>30)
	default:
		f.entries = nil
	}
	return nil
}

// secondPass returns the requests of a part. It parses only the lines among which the survey found
// them.
func (f *file) secondPass(p *part) (entries []*entry, err error) {
	if _, err := f.again.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	if f.text, err = newText(f.again, 0); err != nil {
		return nil, err
	}
	clear(f.prefixes)
	for bytes := int64(0); f.text.number < p.lastLine && bytes < p.maxBytes; {
		line, err := f.text.next()
		var e *entry
		if err == nil && f.text.number >= p.firstLine {
			e, err = f.parse(line)
		}
		if _, skipped := errors.AsType[skipError](err); err != nil && !skipped {
			return nil, fmt.Errorf("line %d has changed since it was first read: want a file that at most grows: %w", f.text.number, err)
		}
		if e != nil && p.has(e) {
			entries = append(entries, e)
			bytes += e.demand().bytes
		}
	}
	return entries, nil
}

// chooseModel sets the recording's model: the requested one, or else the busiest.
func (f *file) chooseModel(r *Recording) error {
	models := f.survey.models
	names := slices.Sorted(maps.Keys(models))
	if len(names) == 0 {
		return errors.New(strings.Join(append(f.remarks.sentences(), "it has no request: "+wantFormats), "; "))
	}
	r.Model = f.options.Model
	listed := names[:min(len(names), 20)]
	if r.Model == "" {
		r.Model = slices.MaxFunc(names, func(a, b string) int { return models[a].requests - models[b].requests })
		r.warn(len(names) > 1, "only the busiest of %d models is used: --model takes one of %.80q", len(names), listed)
	}
	switch {
	case models[r.Model] != nil:
		return nil
	case len(names) == 1 && names[0] == "":
		return errors.New("it has no model names: leave --model out")
	}
	return fmt.Errorf("it has no model %q: want one of %.80q, since aliases don't apply to a file", r.Model, listed)
}

// wantedEntries returns the requests of the recording's model that the options ask for, by
// ascending time.
func (f *file) wantedEntries(r *Recording) (entries []*entry, err error) {
	s, o := f.survey, &f.options
	from, fromErr := o.From.in(s.start, math.Inf(-1))
	to, toErr := o.To.in(s.start, math.Inf(1))
	if err := cmp.Or(fromErr, toErr); err != nil {
		return nil, err
	}
	p := s.choosePart(r.Model, from, to, o.maxBytes())
	entries = slices.DeleteFunc(f.entries, func(e *entry) bool { return !p.has(e) })
	if f.entries == nil {
		if entries, err = f.secondPass(p); err != nil {
			return nil, err
		}
	}
	if len(entries) == 0 {
		first, last := formatMoments(s.start, s.start, s.end)
		return nil, fmt.Errorf("it has no request between --from and --to: want a time with requests between %s and %s", first, last)
	}
	slices.SortStableFunc(entries, func(a, b *entry) int { return cmp.Or(cmp.Compare(a.millis, b.millis), cmp.Compare(a.ID, b.ID)) })
	if o.Limit > 0 {
		entries = entries[:min(len(entries), o.Limit)]
	}
	r.Partial = p.partial
	r.FileRequests = s.models[r.Model].requests
	return entries, nil
}

// recording builds the Recording from the results of the first pass.
func (f *file) recording() (*Recording, error) {
	r := &Recording{Warnings: f.damage.explain(f.remarks.sentences()), fileStart: f.survey.start}
	r.warn(f.cutOff > 0, "the file is truncated in line %d: the lines before it are used", f.cutOff)
	r.checkMissing(f.unplayed+f.survey.lost, f.survey.requests)
	if err := f.chooseModel(r); err != nil {
		return nil, err
	}
	entries, err := f.wantedEntries(r)
	if err != nil {
		return nil, err
	}
	f.describeFleet(r, entries[0])
	if err := r.complete(entries, f.format, f.options.Seed); err != nil {
		return nil, err
	}
	r.dropRetried()
	return r, nil
}

// describeFleet sets the latest fleet, and the fleet of the first line, if the file has any.
func (f *file) describeFleet(r *Recording, first *entry) {
	t := f.survey.models[r.Model]
	if t.most == 0 {
		return
	}
	r.Fleet = *t.fleetAt(math.Inf(1))
	first.Fleet = cmp.Or(first.Fleet, t.fleetAt(first.millis))
	r.warn(t.fewest < t.most, "the fleet had between %d and %d engines during the recording, and %d at its end; "+
		"the match compares only the longest time without a change", t.fewest, t.most, r.Fleet.Engines)
	r.warn(f.survey.lost > 0, "the recording lost %d requests, so the real load was higher", f.survey.lost)
}

// maxLeadingLines is how many titles, messages or damaged lines may precede a header or the first
// request.
const maxLeadingLines = 100

// linePrefix is what kubectl logs, the journal or a container's runtime puts before a line of a
// log.
const linePrefix = `[^{"\n]{0,256}\s`

var (
	// prefixed matches a JSON or access log line that follows a prefix. The prefix is its first
	// group.
	prefixed = regexp.MustCompile(`^(` + linePrefix + `)(?:\{\s*"|time=\S+ kept=)`)
	// accessLine matches the start of a line of the access log, in either format.
	accessLine = regexp.MustCompile(`(?m)^(` + linePrefix + `)?(\{\s*"time":\s*"[^"]+",\s*"kept":|time=\S+ kept=)`)
	// jsonStart matches the start of an object, or of a list of them.
	jsonStart = regexp.MustCompile(`^\s*(\{|\[\s*($|[{\]]))`)
)

func withoutPrefix(line []byte) []byte {
	if line[0] == '{' || bytes.HasPrefix(line, []byte("time=")) {
		return line
	}
	if at := prefixed.FindSubmatchIndex(line); at != nil {
		return line[at[3]:]
	}
	return line
}

// detect sets the format by the first line that shows one, and returns that line. The format stays
// nil for agent sessions.
func (f *file) detect() (line []byte, err error) {
	if accessLine.Match(f.text.start()) { // lines of the node's general log may come first
		f.format = new(accessLog)
		return f.text.next()
	}
	table := newTable(f.options, func() *text { return f.text })
	unknown := errors.New("it is empty: " + wantFormats)
	for leading := 0; leading < maxLeadingLines; leading++ {
		if line, err = f.text.next(); err == io.EOF {
			break
		} else if err != nil {
			return nil, fmt.Errorf("line %d: %w", f.text.number, err)
		}
		var members object
		jsonErr := json.Unmarshal(withoutPrefix(line), &members)
		if jsonErr == nil && len(members) > 0 {
			f.format = formatOf(members, f.options)
			return line, nil
		}
		if err := table.findHeader(line); err != nil {
			return nil, fmt.Errorf("line %d: %w", f.text.number, err)
		}
		if table.header != nil {
			f.format = table
			f.remarks = nil // those lines were titles
			return line, nil
		}
		if leading == 0 {
			unknown = whyUnknown(line, f.text.number, jsonErr)
		}
		if start := string(bytes.TrimSpace(line)); leading == 0 && (start == "{" || start == "[") {
			break // indented JSON, of which some lines may be whole objects
		}
		f.remarks.add("skipped: no JSON object", f.text.number)
	}
	return nil, unknown
}

// whyUnknown returns the error for a file of no known format that begins with this line.
func whyUnknown(first []byte, number int, jsonErr error) error {
	if jsonErr != nil && jsonStart.Match(first) {
		return fmt.Errorf("line %d: want one whole JSON object a line, as jq -c '.[]' makes of a list, and jq -c '.data[]' of a page of results: %w", number, jsonErr)
	}
	return fmt.Errorf("line %d: neither it nor a line below it is JSON, or a header such as TIMESTAMP,ContextTokens,GeneratedTokens: %s", number, wantFormats)
}

// formatOf recognizes JSON lines by the fields of the first. The format is nil for agent sessions.
func formatOf(members object, o Options) format {
	switch {
	case members.has("kvca_version"):
		return newRecorded()
	case members.has("kept") && members.has("endpoint"):
		return new(accessLog)
	case members.has("input_length"):
		return newMooncake(o, members.has("chat_id"))
	case members.has("s") && members.has("meta", "h"):
		return nil
	}
	return newRequestLog(o)
}

const (
	// maxDamagedShare is the fraction of a file's requests that may be damaged. More indicates a
	// systematic problem, and the remaining lines would not represent the traffic.
	maxDamagedShare = 0.2
	// hopelessLines is the number of damaged lines after which reading stops if no request has been
	// found.
	hopelessLines = 1000
)

const damagedReason = "skipped: damaged"

// damaged turns the error of one line into a reason to skip that line, unless the error affects the
// whole file.
func damaged(err error) error {
	if _, skipped := errors.AsType[skipError](err); err == nil || skipped || errors.Is(err, errGroupedDigits) {
		return err
	}
	return skipError{reason: "damaged", cause: err, damaged: true}
}

// damage counts a file's damaged lines, and keeps the error of the first.
type damage struct {
	lines int
	first error
}

func (d *damage) add(number int, cause error) {
	d.lines++
	if d.first == nil {
		d.first = fmt.Errorf("line %d: %w", number, cause)
	}
}

// check returns an error if too many lines are damaged, relative to the given number of valid
// requests.
func (d *damage) check(requests int) error {
	switch {
	case d.lines == 1 && requests == 0:
		return d.first
	case d.lines > 1 && float64(d.lines) > maxDamagedShare*float64(d.lines+requests):
		return fmt.Errorf("%w; %d of %d lines can't be read", d.first, d.lines, d.lines+requests)
	}
	return nil
}

// explain adds the first line's error to the sentence that counts the damaged lines.
func (d *damage) explain(sentences []string) []string {
	for i, sentence := range sentences {
		if strings.HasSuffix(sentence, damagedReason) {
			sentences[i] += ", as " + strings.ReplaceAll(d.first.Error(), "\n", "; ")
		}
	}
	return sentences
}
