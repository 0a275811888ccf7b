package usage

import (
	"bytes"
	"cmp"
	"strings"
	"time"

	"kvca/proxy/status/observe"
)

// logTime is the layout of the access log's times. They sort as text.
const logTime = "2006-01-02T15:04:05.000Z"

// table is one worker's sums.
type table struct {
	Options
	since, until string // in the layout logTime; "" for none
	hasNotes     bool   // the rows are by key
	// rows are found by the values of Options.By as they stand, each with a line break behind it.
	rows    map[string]*tally
	lines   int64
	damaged damage

	line line
	key  []byte
	// day is that of minute, which is the latest line's.
	minute string
	day    []byte
}

// tally is the sums of one row, and the note on its key. The note does not tell rows apart: a key stays one row if its note has changed,
// or if a part of its lines is from a release that logged no notes.
type tally struct {
	Tokens
	// note is as it stands in the latest line that has one, and notedAt is that line's time.
	note, notedAt []byte
}

// keepLatestNote takes the note of a line with that time. The result does not depend on the order of the lines.
func (t *tally) keepLatestNote(note, at []byte) {
	if len(note) > 0 && cmp.Or(bytes.Compare(at, t.notedAt), bytes.Compare(note, t.note)) > 0 {
		t.note = append(t.note[:0], note...)
		t.notedAt = append(t.notedAt[:0], at...)
	}
}

func newTable(o Options) *table {
	bound := func(t time.Time) string {
		if t.IsZero() {
			return ""
		}
		return t.UTC().Format(logTime)
	}
	return &table{Options: o, since: bound(o.Since), until: bound(o.Until), hasNotes: isByKey(o.By), rows: make(map[string]*tally)}
}

func (t *table) addChunk(c chunk) {
	for text := range bytes.Lines(c.text) {
		if !t.addLine(bytes.TrimRight(text, " \r\n")) {
			t.damaged.add(damage{1, c.at})
		}
		c.at.line++
	}
}

// addLine reports false for a damaged line. It ignores what stands before the line, as from kubectl logs, and the lines of the node's other log.
func (t *table) addLine(text []byte) bool {
	for _, s := range []*syntax{jsonSyntax, textSyntax} {
		_, members, found := bytes.Cut(text, s.start)
		if !found {
			continue
		}
		switch isWhole := t.line.parse(members, s); {
		case isWhole && t.line.kept != nil:
			return t.addRequest()
		case t.line.kept == nil && bytes.Contains(members, []byte("level")):
			return true
		}
		// A node that was killed within a line has written its next one behind it.
		if start := bytes.LastIndex(members, s.start); start >= 0 && t.line.parse(members[start+len(s.start):], s) && t.line.kept != nil {
			t.addRequest()
		}
		return false
	}
	return len(text) == 0
}

// addRequest adds t.line, and reports whether its values can be read.
func (t *table) addRequest() bool {
	l := &t.line
	came := bare(l.time)
	tokens, ok := l.tokens()
	if !ok || !t.readDay(came) {
		return false
	}
	t.lines++
	if l.prompt == nil && l.output == nil || string(came) < t.since || t.until != "" && string(came) >= t.until {
		return true
	}
	t.key = t.key[:0]
	for _, column := range t.By {
		t.key = append(append(t.key, t.value(column)...), '\n')
	}
	row := t.rows[string(t.key)]
	if row == nil {
		if len(t.rows) > maxRows {
			return true
		}
		row = new(tally)
		t.rows[string(t.key)] = row
	}
	row.add(&tokens)
	if t.hasNotes {
		row.keepLatestNote(l.keyNote, came)
	}
	return true
}

func (t *table) value(column string) []byte {
	switch column {
	case "day":
		return t.day
	case "month":
		return t.day[:len("2006-01")]
	}
	return *t.line.member([]byte(column))
}

func splitKey(key string) []string {
	names := strings.Split(strings.TrimSuffix(key, "\n"), "\n")
	for i, name := range names {
		names[i] = unquote(name)
	}
	return names
}

// readDay sets the day of a line's time, and reports whether that is a time.
func (t *table) readDay(came []byte) bool {
	const minuteBytes = len("2006-01-02T15:04")
	if len(came) != len(logTime) {
		return false
	}
	if string(came[:minuteBytes]) == t.minute {
		return true
	}
	at, err := time.Parse(logTime, string(came))
	if err != nil {
		return false
	}
	t.minute, t.day = string(came[:minuteBytes]), at.In(t.Zone).AppendFormat(t.day[:0], time.DateOnly)
	return true
}

// tokens returns the line's usage. Engines report the cached tokens at an answer's end. For one that did not get there, the gateway's
// own expectation stands in.
func (l *line) tokens() (t Tokens, ok bool) {
	ok = true
	t = Tokens{Requests: 1, Prompt: count(l.prompt, &ok), Cached: count(l.cached, &ok), Output: count(l.output, &ok)}
	if l.promptEstimated != nil {
		t.EstimatedPrompt = t.Prompt
	}
	if l.outputEstimated != nil {
		t.EstimatedOutput = t.Output
	}
	if l.cached == nil && (string(bare(l.end)) != observe.EndWhole || count(l.status, &ok) == observe.StatusClientGone) {
		t.Cached = count(l.predicted, &ok)
		if l.predicted == nil {
			t.Cached = observe.MatchedTokens(t.Prompt, count(l.matchedBlocks, &ok), count(l.chainBlocks, &ok))
		}
		t.Cached = min(t.Cached, t.Prompt)
		t.EstimatedCached = t.Cached
	}
	return t, ok
}
