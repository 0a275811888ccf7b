package answer

import (
	"bytes"
	"encoding/json"
)

// streamEnd distinguishes a complete stream from a truncated one. HTTP can't: a proxy in front of
// an engine may end the body properly when the engine dies.
type streamEnd struct {
	complete bool // the stream may end here
	// openChoices has a bit for each of the first 64 choices that has begun and has no
	// finish_reason.
	openChoices uint64
}

// takeChoices records a chunk of a chat or completion. Some servers send no [DONE] once every
// choice has its finish_reason.
func (s *streamEnd) takeChoices(f *facts) {
	switch {
	case f.hasNoChoice():
	case f.anyEnds:
		s.openChoices = (s.openChoices | f.open) &^ f.finished
		s.complete = s.openChoices == 0
	case !s.complete || !f.hasUsage:
		s.openChoices |= f.open
		s.complete = false
	}
}

// isWholeLine reports whether a stream's last line lacks only its line feed.
func isWholeLine(line []byte) bool {
	line = bytes.TrimSpace(line)
	data := bytes.TrimSpace(bytes.TrimPrefix(line, []byte("data:")))
	return len(line) == 0 || line[0] == ':' || string(data) == "[DONE]" || json.Valid(data)
}
