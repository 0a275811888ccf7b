package settingsync

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

// The bounds of a history. Beyond them the entries that were changed longest ago are dropped.
const (
	// maxEntries bounds each table.
	maxEntries = 4096
	// maxEngines is how many of a node's engines are remembered. Another node must list one of them
	// to share an engine.
	maxEngines = 32
)

// history is what a cluster remembers of its settings. Histories merge in any order to the same
// result, since every entry only grows. A history is not safe for concurrent use.
type history struct {
	// Documents has each document that the cluster has seen and moved past, by its short digest.
	// The count is 0 for one that was never in effect, odd for one that was replaced, and even for
	// one that an edit has brought back.
	Documents counters `json:"documents,omitempty"`
	// Files has what each node with a document of its own has reported last, by its name.
	Files map[string]nodeFile `json:"files,omitempty"`
	// Edits counts how often a node's document has changed. Settled counts how many of those the
	// cluster has followed or passed over.
	Edits   counters `json:"edits,omitempty"`
	Settled counters `json:"settled,omitempty"`
	// Roles has a role by "LINEAGE NODE".
	Roles counters `json:"roles,omitempty"`

	// changes is the highest Change of all entries. isDirty says that an entry has changed since
	// encode.
	changes uint64
	isDirty bool
}

// counters merge by the higher count.
type counters map[string]counter

type counter struct {
	Count uint64 `json:"n,omitempty"`
	// Change orders the entries of a history by their last change.
	Change uint64 `json:"c"`
}

// nodeFile describes a node's own document. The later Change wins.
type nodeFile struct {
	Digest string `json:"digest"`
	// Engines are short digests, sorted.
	Engines []string `json:"engines,omitempty"`
	Change  uint64   `json:"c"`
}

// role is what a node is to a lineage. It only ever rises.
type role uint64

const (
	stranger role = iota // it has never held a decision of that lineage
	outsider             // it has rules of its own
	source
)

func newHistory() *history {
	return &history{Documents: counters{}, Files: map[string]nodeFile{}, Edits: counters{}, Settled: counters{}, Roles: counters{}}
}

// short returns 64 bits of a digest, which is enough to distinguish the entries of one cluster.
func short(digest string) string { return digest[:min(len(digest), 16)] }

func shortDigestOf(text string) string { return short(digestOf([]byte(text))) }

func (h *history) nextChange() uint64 {
	h.changes++
	h.isDirty = true
	return h.changes
}

// raise makes sure that an entry exists, and has at least a count.
func (h *history) raise(table counters, name string, count uint64) {
	if entry, exists := table[name]; !exists || entry.Count < count {
		table[name] = counter{count, h.nextChange()}
	}
}

func (h *history) hasSeen(digest string) bool {
	_, isSeen := h.Documents[short(digest)]
	return isSeen
}

func (h *history) isReplaced(digest string) bool { return h.Documents[short(digest)].Count%2 == 1 }

// replace notes that one document has followed another.
func (h *history) replace(before, after string) {
	if !h.isReplaced(before) {
		h.raise(h.Documents, short(before), h.Documents[short(before)].Count+1)
	}
	if h.isReplaced(after) {
		h.raise(h.Documents, short(after), h.Documents[short(after)].Count+1)
	}
}

// noteFile notes a node's document. A different document than before is an edit, even if the node
// has restarted in between.
func (h *history) noteFile(node, digest string, engines []string) {
	engines = engines[:min(len(engines), maxEngines)]
	before, isKnown := h.Files[node]
	if before.Digest == short(digest) && slices.Equal(before.Engines, engines) {
		return
	}
	if isKnown && before.Digest != short(digest) {
		h.raise(h.Edits, node, h.Edits[node].Count+1)
	}
	h.Files[node] = nodeFile{short(digest), engines, h.nextChange()}
}

func (h *history) hasOpenEdit(node string) bool { return h.Edits[node].Count > h.Settled[node].Count }

func (h *history) settleEdits(node string) {
	if h.hasOpenEdit(node) {
		h.raise(h.Settled, node, h.Edits[node].Count)
	}
}

// passOver notes that a node's document has been on offer alongside the one in effect, so that it
// takes over only after a further edit.
func (h *history) passOver(node, inForce string) {
	if digest := h.Files[node].Digest; digest != short(inForce) {
		h.raise(h.Documents, digest, 0)
	}
	h.settleEdits(node)
}

func (h *history) role(lineage, node string) role { return role(h.Roles[lineage+" "+node].Count) }

func (h *history) raiseRole(lineage, node string, r role) {
	h.raise(h.Roles, lineage+" "+node, uint64(r))
}

// merge adds what another history has.
func (h *history) merge(other *history) {
	h.isDirty = true
	for i, theirs := range other.counterTables() {
		own := h.counterTables()[i]
		for name, entry := range theirs {
			own[name] = counter{max(own[name].Count, entry.Count), max(own[name].Change, entry.Change)}
			h.changes = max(h.changes, entry.Change)
		}
	}
	for node, file := range other.Files {
		own := h.Files[node]
		if cmp.Or(cmp.Compare(file.Change, own.Change), strings.Compare(file.Digest, own.Digest), slices.Compare(file.Engines, own.Engines)) > 0 {
			file.Engines = file.Engines[:min(len(file.Engines), maxEngines)]
			h.Files[node] = file
		}
		h.changes = max(h.changes, file.Change)
	}
}

func (h *history) counterTables() [4]counters {
	return [...]counters{h.Documents, h.Edits, h.Settled, h.Roles}
}

// encode trims the history to its bounds, and returns the same bytes for the same entries.
func (h *history) encode() []byte {
	for _, table := range h.counterTables() {
		keepLatest(table, maxEntries, func(c counter) uint64 { return c.Change })
	}
	keepLatest(h.Files, maxEntries, func(f nodeFile) uint64 { return f.Change })
	h.isDirty = false
	text, _ := json.Marshal(h) // texts and numbers: can't fail
	return text
}

func keepLatest[Entry any](table map[string]Entry, most int, changeOf func(Entry) uint64) {
	if len(table) <= most {
		return
	}
	latestFirst := slices.SortedFunc(maps.Keys(table), func(a, b string) int {
		return cmp.Or(cmp.Compare(changeOf(table[b]), changeOf(table[a])), strings.Compare(a, b))
	})
	for _, name := range latestFirst[most:] {
		delete(table, name)
	}
}
