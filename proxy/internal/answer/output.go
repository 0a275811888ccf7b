package answer

import (
	"bytes"

	"kvca/proxy/internal/apierror"
)

const (
	// bytesPerToken is that of English text in the large vocabularies.
	bytesPerToken = 4
	// An event is read again after remeasureAfter events, or if its length differs by more than
	// maxLengthChange bytes from that of the last one read.
	remeasureAfter  = 32
	maxLengthChange = 16
	// An event with more text than maxShortBytes has many tokens, such as a tool call that a parser has held back.
	maxShortBytes = 32
	// minShortEvents is how many short events tell their mean number of tokens.
	minShortEvents = 8
	// textSearchBytes is the step in which an answer is searched for its first text.
	textSearchBytes = 64
)

// outputEstimate estimates the tokens of a stream whose engine may not count them. Events of one
// stream differ in little but their text, so most are measured by their length alone.
type outputEstimate struct {
	events, textBytes     int64 // of the events with text
	counted               int64 // those events up to the engine's latest usage
	longEvents, longBytes int64 // of those with more than maxShortBytes

	length, text int // of the last event that was read
	unread       int // events since
}

// add takes the data of one event.
func (o *outputEstimate) add(data []byte, style apierror.Style) {
	change := len(data) - o.length
	text := o.text + change
	o.unread++
	if o.text == 0 || text <= 0 || max(change, -change) > maxLengthChange || o.unread > remeasureAfter {
		walker := textWalker{inStream: true, deltasOnly: style == apierror.Responses}
		walker.feed(data)
		text = int(walker.textBytes)
		o.length, o.text, o.unread = len(data), text, 0
	}
	if text > 0 {
		o.events++
		o.textBytes += int64(text)
	}
	if text > maxShortBytes {
		o.longEvents++
		o.longBytes += int64(text)
	}
}

// OutputTokens returns what an answer that has ended has generated, over all its choices. That is the engine's count,
// unless there is none or the stream has broken off behind it. It is then estimated from the text, with at least a
// token for each event.
func (w *Scanner) OutputTokens() (tokens int64, estimated bool) {
	u, hasUsage := w.Usage()
	estimate := w.TokensByText()
	isCurrent := w.Native || w.output.counted == w.output.events || w.complete && !w.Failed
	switch {
	case u.Completion > 0 && isCurrent, hasUsage && (estimate == 0 || !w.Events):
		return u.Completion, false
	case estimate == 0 && w.begun: // token ids, or an unknown API
		return w.Chunks, true
	}
	return max(u.Completion, estimate), estimate > 0
}

// StreamedText returns how many bytes of text a stream's events have had so far, over all its choices.
func (w *Scanner) StreamedText() int64 { return w.output.textBytes }

// TokensByText estimates an answer's tokens from its text, over all its choices, with at least a token for each event.
func (w *Scanner) TokensByText() int64 {
	return max(w.output.events, divideUp(w.output.textBytes+w.body.textBytes, bytesPerToken))
}

// ShowsFirstToken reports whether a stream has had an event that its engine sends with the first token, even if that token is hidden.
func (w *Scanner) ShowsFirstToken() bool {
	return w.WritesUnseen() || w.signs.RoleEndsPrefill && w.style == apierror.OpenAI && w.opened
}

// StreamedTokens estimates the tokens that a stream has shown so far, over all its choices. A long event counts by its text. The text
// of a short one says little, so it counts as perEvent tokens.
func (w *Scanner) StreamedTokens(perEvent float64) float64 {
	o := &w.output
	return perEvent*float64(o.events-o.longEvents) + float64(o.longBytes)/bytesPerToken
}

// TokensPerEvent returns the mean tokens in the short events of a stream that has ended with so many in all. That is above 1 under
// speculative decoding, for example. The text bounds it, since hidden reasoning is in no event. ok is false for too few events.
func (w *Scanner) TokensPerEvent(tokens int64) (perEvent float64, ok bool) {
	o := &w.output
	short := o.events - o.longEvents
	if short < minShortEvents {
		return 0, false
	}
	shown := min(float64(tokens), float64(o.textBytes)/bytesPerToken)
	return max((shown-w.StreamedTokens(0))/float64(short), 1), true
}

func divideUp(a, b int64) int64 { return (a + b - 1) / b }

// LacksText reports whether an answer that has ended has no generated text, as far as that can be told. An
// engine's own API may answer in token ids.
func (w *Scanner) LacksText() bool {
	if !w.hasText || w.compressed || w.output.textBytes+w.body.textBytes > 0 {
		return false
	}
	return !w.Native || w.ReportedOutputTokens() <= 1
}

// walkBody takes the next piece of an unstreamed answer. If its counts make an estimate needless, it reads
// only up to the first text.
func (w *Scanner) walkBody(b []byte) {
	counted := w.scan.found || w.scan.seen.Prompt > 0 || w.nativeUsage.seen[outputField]
	switch {
	case !w.Success:
	case w.WantsStatus || w.hasText && !counted:
		w.body.feed(b)
	case w.hasText:
		for len(b) > 0 && w.body.textBytes == 0 {
			n := min(len(b), textSearchBytes)
			w.body.feed(b[:n])
			b = b[n:]
		}
	}
}

// hasOnlyRole reports whether the chunk of a chat names the role, has no output, and does not end its choice.
func hasOnlyRole(data []byte) bool {
	delta, isObject := bytes.CutPrefix(valueOf(data, `"delta"`), []byte("{"))
	members, _, _ := bytes.Cut(delta, []byte("}"))
	if !isObject || !bytes.Contains(members, []byte(`"role"`)) {
		return false
	}
	for member := range bytes.SplitSeq(members, []byte(",")) {
		name, value, _ := bytes.Cut(member, []byte(":"))
		if string(bytes.TrimSpace(name)) != `"role"` && !isEmptyValue(value) {
			return false
		}
	}
	reason := valueOf(data, `"finish_reason"`)
	return len(reason) < 2 || reason[0] != '"' || reason[1] == '"'
}

func isEmptyValue(value []byte) bool {
	switch string(bytes.TrimSpace(value)) {
	case `""`, "null", "[]":
		return true
	}
	return false
}
