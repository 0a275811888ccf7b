package cbr

import "kvca/state/chain"

// maxEnds is how many of the last message ends are reported to a Marker.
const maxEnds = 8

// maxFirstEnds is how many of the first message ends an Outline has.
const maxFirstEnds = 128

// Marker is an optional interface of the writer passed to Encode. It is told where each of the last
// messages ends, right after that message's last byte was written. A follow-up repeats all messages
// of the request before it, so it meets that request's end at one of these.
type Marker interface{ Mark() }

// ends are where the last messages of the prompt end, counted from its start.
type ends struct {
	start int // of the prompt, in the encoder's out
	count int // of all messages
	lead  int // end of the first message if that is system text, else 0
	// head is the end of all leading system messages, opening that of the message behind them.
	head, opening int
	// first has the ends of the messages behind the head, counted from that. lastUser is the number of those up to the
	// last one that the user has written.
	first                []int
	behindHead, lastUser int
	last                 [maxEnds]int // a ring
	ordered              [maxEnds]int // scratch of writePrompt
}

func (e *Encoder) beginEnds() { e.ends = ends{start: len(e.out), head: 1, first: e.firstEnds[:0]} }

func (e *Encoder) addEnd() {
	e.ends.last[e.ends.count%maxEnds] = len(e.out) - e.ends.start
	e.ends.count++
}

// markedMessage reads one message and notes where it ends.
func (e *Encoder) markedMessage() bool {
	if !e.message() {
		return false
	}
	if e.addEnd(); e.ends.count == 1 && e.systemText {
		e.ends.lead = len(e.out) - e.ends.start
	}
	switch end := len(e.out) - e.ends.start; {
	case e.ends.opening > 0:
	case e.systemText:
		e.ends.head = end
	default:
		e.ends.opening = end
	}
	if e.ends.opening > 0 {
		e.addFirstEnd(e.userText)
	}
	return true
}

// addFirstEnd notes the end of a message behind the head.
func (e *Encoder) addFirstEnd(ofUser bool) {
	if len(e.ends.first) < maxFirstEnds {
		e.ends.first = append(e.ends.first, len(e.out)-e.ends.start-e.ends.head)
	}
	e.ends.behindHead++
	if ofUser {
		e.ends.lastUser = e.ends.behindHead
	}
}

// writePrompt writes the prompt, and tells a Marker where its messages end. The tools, if any, are
// inserted at offset at.
func (e *Encoder) writePrompt(out *paddingWriter, prompt, tools []byte, at int) {
	out.write(prompt[:at])
	out.write(tools)
	ends := e.ends.ordered[:0]
	for i := max(e.ends.count-maxEnds, 0); i < e.ends.count; i++ {
		ends = append(ends, e.ends.last[i%maxEnds]-at)
	}
	out.writeMarked(prompt[at:], ends)
}

// writeMarked writes p, and sets a mark at each of the ascending offsets if the writer takes marks.
func (c *paddingWriter) writeMarked(p []byte, ends []int) {
	if hasher, ok := c.w.(*chain.Hasher); ok && !c.media && c.err == nil {
		hasher.WriteMarked(p, ends)
		c.bytes += int64(len(p))
		return
	}
	written := 0
	if marker, ok := c.w.(Marker); ok {
		for _, end := range ends {
			c.write(p[written:end])
			written = end
			if c.err == nil {
				marker.Mark()
			}
		}
	}
	c.write(p[written:])
}
