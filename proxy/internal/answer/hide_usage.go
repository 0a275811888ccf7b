package answer

import "bytes"

// usageFilter keeps the event with a stream's usage from a client that has not asked for it. Such a client may read
// the first choice of every event, and that event has none.
type usageFilter struct {
	active  bool // the event has been scanned; nothing before it needs a look
	inEvent bool // its empty line is still to come
}

// isUsageEvent reports whether an event's data has token counts and no choice.
func isUsageEvent(data []byte) bool {
	return bytes.HasPrefix(valueOf(data, `hoices"`), []byte("[]")) && hasMember(data, `"usage"`, "{")
}

// apply removes the event from a piece, in place. The piece has whole lines, since a line is withheld until its end.
func (f *usageFilter) apply(piece []byte) []byte {
	kept := piece[:0]
	for line := range bytes.Lines(piece) {
		endsEvent := f.inEvent && len(bytes.TrimSpace(line)) == 0
		f.inEvent = bytes.HasPrefix(line, []byte("data:")) && isUsageEvent(line)
		if !f.inEvent && !endsEvent {
			kept = append(kept, line...)
		}
	}
	return kept
}
