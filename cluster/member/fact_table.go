package member

import (
	"cmp"
	"maps"
	"slices"
)

const (
	maxFacts      = 65536
	maxTableBytes = 8 << 20 // of their strings
)

// Table holds the winning fact of each (Kind, Subject). Merging is idempotent,
// commutative and associative while there is room. Not safe for concurrent use.
type Table struct {
	facts map[factKey]Fact
	bytes int
}

type factKey struct {
	kind    FactKind
	subject string
}

// MergeResult is the outcome of Merge.
type MergeResult uint8

// The outcomes of Merge.
const (
	Known   MergeResult = iota // the table holds it or one that wins over it
	Changed                    // the table holds it now
	Full                       // there is no room for another one; nothing changed
)

// Merge stores f if it supersedes the current fact.
func (t *Table) Merge(f Fact) MergeResult {
	key := factKey{f.Kind, f.Subject}
	old, ok := t.facts[key]
	if ok && !f.supersedes(&old) {
		return Known
	}
	more := len(f.Origin) + len(f.Text) - len(old.Origin) - len(old.Text)
	if !ok {
		more += len(f.Subject)
	}
	if t.bytes+more > maxTableBytes || !ok && len(t.facts) >= maxFacts {
		return Full
	}
	if t.facts == nil {
		t.facts = map[factKey]Fact{}
	}
	t.facts[key] = f
	t.bytes += more
	return Changed
}

// Get gives the fact of a kind and subject.
func (t *Table) Get(kind FactKind, subject string) (Fact, bool) {
	f, ok := t.facts[factKey{kind, subject}]
	return f, ok
}

// All are the facts by kind and subject.
func (t *Table) All() []Fact {
	return slices.SortedFunc(maps.Values(t.facts), func(a, b Fact) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Subject, b.Subject))
	})
}
