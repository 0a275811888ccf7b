package recording

import (
	"cmp"
	"slices"

	"kvca/bench/sim/trace"
	"kvca/proxy/status/observe/tap"
	"kvca/state/ring"
)

// entry is a line while its file is being read. In the Line, Input and Output are the tokens of the
// prompt and the response, and Units has the unit IDs of both together, or only of the prompt with
// PromptOnly. HashIDs are the hashes of the prompt's blocks in a Mooncake trace, and prompt.Chain
// is the same for a request body.
type entry struct {
	Line
	number int          // the line number in the file
	millis float64      // the arrival, on the file's clock
	prompt *tap.Request // set if the line has a request body
	// hashed means that the unit IDs were derived from the prompt's text.
	hashed bool
	// loggedID is a hash of the id that the file gives it, 0 for none.
	loggedID uint64
	// group is shared by requests that may continue each other: a table's session, or an access
	// log's backend.
	group string
	// remark says what is assumed for this line, "" for nothing. It is one of a few fixed texts.
	remark string
}

// demand is the demand of the line, with estimates for the lengths that are still unknown.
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

// nameAfter assigns an entry's ID and unit IDs. Its first sharedTokens get the IDs of prefix, and
// the rest get new ones.
func (e *entry) nameAfter(prefix []Run, sharedTokens int) {
	e.ID = cmp.Or(e.ID, uint64(e.number))
	e.Units, _ = SplitRuns(prefix[:min(len(prefix), maxSharedRuns)], uint64(Units(sharedTokens)))
	own := uint64(Units(e.Input + e.Output))
	for _, run := range e.Units {
		own -= run[1]
	}
	e.Units = append(e.Units, Run{ring.Mix(e.ID), own})
}

// nameAfterSystemPrompt gives an entry a synthetic prefix of the given length. The prefix's IDs
// depend only on its length, so all requests with that many cached tokens share it.
func (e *entry) nameAfterSystemPrompt(tokens int) {
	e.nameAfter([]Run{{ring.Mix(^uint64(tokens)), uint64(Units(tokens))}}, tokens)
}

// shareNothing gives an entry a prompt that no other has.
func (e *entry) shareNothing() {
	e.PromptOnly = true
	e.Units = []Run{{ring.Mix(uint64(e.number)), uint64(e.Input / trace.UnitTokens)}}
}

// prefixEntries is the size of a recentPrefixes: 4 MiB, for a quarter of a billion of Mooncake's
// tokens.
const prefixEntries = 1 << 19

// recentPrefixes is a direct-mapped cache of the block hashes of recent prompts. A new hash
// replaces the one in its slot.
type recentPrefixes []uint64

// setRepeated sets e.Repeated to an estimate of the leading tokens that the entry shares with a
// recent prompt, and remembers the entry's prompt.
func (seen *recentPrefixes) setRepeated(e *entry) {
	hashes := e.HashIDs
	if e.prompt != nil {
		hashes = e.prompt.Chain
	}
	if len(hashes) > 0 && *seen == nil {
		*seen = make(recentPrefixes, prefixEntries)
	}
	for i, hash := range slices.Backward(hashes) {
		entry := &(*seen)[hash%prefixEntries]
		if *entry == hash && e.Repeated == 0 {
			e.Repeated = e.inputTokens() * (i + 1) / len(hashes)
		}
		*entry = hash
	}
}
