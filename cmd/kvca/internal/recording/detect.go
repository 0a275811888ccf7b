package recording

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
)

// maxLeadingLines is how many titles, messages or damaged lines may stand above a header or the first request.
const maxLeadingLines = 100

// linePrefix is what kubectl logs, the journal or a container's runtime puts before a line of a log.
const linePrefix = `[^{"\n]{0,256}\s`

var (
	// prefixed matches a line of JSON or of the access log behind a prefix, which is its first group.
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

// detect sets the format by the first line that shows one, and returns that line. The format stays nil for
// agent sessions.
func (f *file) detect() (line []byte, err error) {
	if accessLine.Match(f.text.start()) { // the node's other log may stand before it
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

// formatOf recognizes JSON lines by the members of the first. The format is nil for agent sessions.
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
