package answer

import "bytes"

// maxBatch bounds the answers of one request whose counts are kept apart. Further ones count as one.
const maxBatch = 1 << 16

// batchUsage has the counts of a batch at an engine's own API, where each answer has its own. They come as the
// elements of a list, or as events with an index.
type batchUsage struct {
	index  int64           // of the answer whose counts are being read
	others map[int64]Usage // nil for a single answer
	list   listSplitter
}

// readEvent takes the data of one event. Only the last event of an answer has its times.
func (n *nativeUsage) readEvent(b []byte, last bool) {
	var event nativeNumbers
	event.readFields(b, promptField, outputField)
	if last {
		event.readFields(b, cachedField, prefillNanosField)
	} else if event.seen[promptField] {
		event.readFields(b, cachedField, cachedField)
	}
	if event == (nativeNumbers{}) {
		return
	}
	n.turnTo(numberAfter(valueOf(b, `"index"`), nil, 0))
	for field, seen := range event.seen {
		if seen {
			n.values[field] = event.values[field]
			n.seen[field] = true
		}
	}
}

// feedBody takes the next piece of an unstreamed answer.
func (n *nativeUsage) feedBody(b []byte) {
	for {
		comma := n.batch.list.nextComma(b)
		if comma < 0 {
			n.feed(b)
			return
		}
		n.feed(b[:comma])
		n.turnTo(n.batch.index + 1)
		b = b[comma+1:]
	}
}

// turnTo puts the current answer's counts aside if another's follow. Each report has all counts of its answer so far.
func (n *nativeUsage) turnTo(index int64) {
	batch := &n.batch
	if index = min(index, maxBatch); index == batch.index {
		return
	}
	if batch.others == nil {
		batch.others = make(map[int64]Usage)
	}
	batch.others[batch.index] = n.current()
	delete(batch.others, index)
	batch.index = index
	n.nativeNumbers = nativeNumbers{}
	n.edge = n.edge[:0]
}

// usage returns the sum over all answers; the prompt is 0 where there was none.
func (n *nativeUsage) usage() Usage {
	sum := n.current()
	for _, u := range n.batch.others {
		sum.Prompt += u.Prompt
		sum.Completion += u.Completion
		if u.Cached >= 0 {
			sum.Cached = max(sum.Cached, 0) + u.Cached
		}
	}
	return sum
}

// Answers returns how many answers with counts of their own the usage is the sum of; 1 for all but a batch.
func (w *Scanner) Answers() int64 { return int64(len(w.nativeUsage.batch.others)) + 1 }

// listSplitter finds the commas of a top-level list in a JSON text that comes in pieces.
type listSplitter struct {
	first             byte // that is no white space
	depth             int
	inString, escaped bool
}

// nextComma reads up to the next such comma, and returns its place, or -1. It reads nothing of a text that is no list.
func (s *listSplitter) nextComma(b []byte) int {
	if text := bytes.TrimLeft(b, " \t\r\n"); s.first == 0 && len(text) > 0 {
		s.first = text[0]
	}
	if s.first != '[' {
		return -1
	}
	for i, c := range b {
		switch {
		case s.escaped:
			s.escaped = false
		case c == '"':
			s.inString = !s.inString
		case s.inString:
			s.escaped = c == '\\'
		case c == '[', c == '{':
			s.depth++
		case c == ']', c == '}':
			s.depth--
		case c == ',' && s.depth == 1:
			return i
		}
	}
	return -1
}
