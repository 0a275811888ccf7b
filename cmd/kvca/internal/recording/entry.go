package recording

import (
	"cmp"
	"slices"

	"kvca/bench/trace"
	"kvca/proxy/observe/tap"
)

// entry is a line while its file is read.
type entry struct {
	Line
	number int          // in the file
	millis float64      // the arrival, as the file counts
	prompt *tap.Request // of a request body
	// hashed says that its units were named by the text of its prompt.
	hashed bool
	// loggedID is a hash of the id that the file gives it, 0 for none.
	loggedID uint64
	// group has the requests that may continue each other: a table's session, or an access log's backend.
	group string
	// remark says what is assumed for this line, "" for nothing. It is one of a few fixed texts.
	remark string
}

// demand is that of the line, with estimates for the lengths that are still unknown.
func (e *entry) demand() demand {
	l := e.Line
	l.Input = e.inputTokens()
	l.Output = cmp.Or(l.Output, assumedOutput)
	d := l.demand()
	d.at = e.millis
	d.bytes += int64(8*len(e.HashIDs) + len(e.group))
	if e.prompt != nil {
		d.bytes += int64(1024 + 8*len(e.prompt.Chain) + 16*len(e.prompt.Marks))
	}
	return d
}

func (e *entry) inputTokens() int {
	if e.Input == 0 && e.prompt != nil {
		return int(e.prompt.Bytes / trace.BytesPerToken)
	}
	return e.Input
}

// prefixSlots is the size of a recentPrefixes: 4 MiB, for a quarter of a billion of Mooncake's tokens.
const prefixSlots = 1 << 19

// recentPrefixes has the hashes of the latest prompts' blocks. A new one replaces the one in its slot.
type recentPrefixes []uint64

// setRepeated sets the entry's Repeated, and remembers its prompt.
func (seen *recentPrefixes) setRepeated(e *entry) {
	hashes := e.HashIDs
	if e.prompt != nil {
		hashes = e.prompt.Chain
	}
	if len(hashes) > 0 && *seen == nil {
		*seen = make(recentPrefixes, prefixSlots)
	}
	for i, hash := range slices.Backward(hashes) {
		slot := &(*seen)[hash%prefixSlots]
		if *slot == hash && e.Repeated == 0 {
			e.Repeated = e.inputTokens() * (i + 1) / len(hashes)
		}
		*slot = hash
	}
}
