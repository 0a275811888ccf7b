package member

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"kvca/state"
)

// FactKind is the type of a fact. A node stores and forwards unknown kinds, for newer nodes.
type FactKind uint8

// Kinds of facts.
const (
	Generation FactKind = iota + 1 // of a backend
	Drain                          // of a backend, by an operator
	_                              // reserved: a cluster may still gossip facts of this retired kind
	Fleet                          // an operator removed a backend (Value 0) or added it (1, with Text); 1 without Text cancels either
	Digest                         // of a node's settings

	// departure means that the node Subject, with boot Value, left on purpose. memberlist does not
	// report that.
	departure FactKind = 255
)

// ofBackend reports whether the subject of such a fact is a backend.
func (k FactKind) ofBackend() bool { return k == Generation || k == Drain || k == Fleet }

// Fact is a small entry that is gossiped to every node. For each Kind and Subject, the greatest
// (Version, Origin, Value, Text) wins.
type Fact struct {
	Kind    FactKind
	Subject string // a backend's id or a node's name, 1 to 256 bytes
	Version uint64
	Value   uint64
	Origin  string // the publishing node, at most 256 bytes
	Text    string // what the kind needs besides, at most 512 bytes
}

const (
	maxFact       = 1200 // bytes of one on the wire
	maxFactString = 256
	MaxFactText   = 512 // bytes of a fact's text
	factFields    = 5   // that every node knows
	maxFields     = 16  // with those that a newer node adds
)

var errFact = errors.New("malformed fact")

// supersedes reports whether f wins over o.
func (f *Fact) supersedes(o *Fact) bool {
	return cmp.Or(cmp.Compare(f.Version, o.Version), cmp.Compare(f.Origin, o.Origin), cmp.Compare(f.Value, o.Value), cmp.Compare(f.Text, o.Text)) > 0
}

func (f *Fact) validate() error {
	switch {
	case f.Kind == 0:
		return fmt.Errorf("%w: it has no kind", errFact)
	case f.Subject == "" || len(f.Subject) > maxFactString || len(f.Origin) > maxFactString:
		return fmt.Errorf("%w: subject of %d bytes, origin of %d, at most %d fit", errFact, len(f.Subject), len(f.Origin), maxFactString)
	case len(f.Text) > MaxFactText:
		return fmt.Errorf("%w: text of %d bytes, at most %d fit", errFact, len(f.Text), MaxFactText)
	case f.Kind.ofBackend():
		if err := state.CheckBackendID(f.Subject); err != nil {
			return fmt.Errorf("%w: backend %.160q: %w", errFact, f.Subject, err)
		}
	}
	return nil
}

// AppendFact appends f's wire form: one msgpack array of kind, subject, version,
// value, origin and, where there is one, text.
func AppendFact(dst []byte, f *Fact) ([]byte, error) {
	if err := f.validate(); err != nil {
		return dst, err
	}
	fields := []any{uint8(f.Kind), f.Subject, f.Version, f.Value, f.Origin}
	if f.Text != "" {
		fields = append(fields, f.Text)
	}
	return appendMsgpack(dst, fields), nil
}

// ParseFact decodes a fact from an untrusted sender. It rejects oversized or nested input, and
// skips the numbers and strings that a newer node adds.
func ParseFact(b []byte) (f Fact, err error) {
	if len(b) > maxFact {
		return Fact{}, fmt.Errorf("%w: %d bytes, at most %d fit", errFact, len(b), maxFact)
	}
	d := newDecoder(b)
	more := d.beginRecord(factFields)
	f.Kind = FactKind(min(d.readUint(), 256)) // 256 becomes 0, which is none
	f.Subject = d.readString()
	f.Version = d.readUint()
	f.Value = d.readUint()
	f.Origin = d.readString()
	if more > 0 {
		f.Text = d.readString()
		d.skipScalars(more - 1)
	}
	if err := d.finish(); err != nil {
		return Fact{}, fmt.Errorf("%w: %w", errFact, err)
	}
	return f, f.validate()
}

const (
	maxInbox = 1024 // messages that wait to be merged
	maxQueue = 4096 // facts that wait to be gossiped
)

// broadcast is one fact in memberlist's queue; a newer one of its name replaces it.
type broadcast struct {
	name string
	body []byte
}

var _ memberlist.NamedBroadcast = broadcast{}

func (b broadcast) Name() string                          { return b.name }
func (b broadcast) Message() []byte                       { return b.body }
func (b broadcast) Finished()                             {}
func (b broadcast) Invalidates(memberlist.Broadcast) bool { return false } // names decide

// Publish stores f, without calling OnFact, and gossips it, unless a known fact supersedes it. An
// empty Origin means this node.
func (m *Members) Publish(f Fact) {
	f.Origin = cmp.Or(f.Origin, m.config.Name)
	if m.merge(f) {
		m.gossipFact(f)
	}
}

// Facts are all facts known, for a full sync over the link.
func (m *Members) Facts() []Fact {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.table.All()
}

// Learn merges facts that came over a link. New ones go to OnFact, but not to gossip, because every
// pair of nodes syncs them.
func (m *Members) Learn(facts []Fact) {
	for _, f := range facts {
		if m.merge(f) {
			m.mu.Lock()
			m.learned[factKey{f.Kind, f.Subject}] = struct{}{}
			m.mu.Unlock()
		}
	}
	state.Wake(m.wake)
}

// merge takes a valid f into the table and reports whether that changed it.
func (m *Members) merge(f Fact) bool {
	if f.validate() != nil {
		m.metrics.dropped.WithLabelValues(dropMalformed).Inc()
		return false
	}
	m.mu.Lock()
	verdict := m.table.Merge(f)
	departed := verdict == Changed && f.Kind == departure && m.known.markLeft(f.Subject, f.Value)
	m.mu.Unlock()
	if departed {
		m.logLater(func() {
			delete(m.losses, f.Subject)
			m.log.Info("member left", "node", f.Subject, "boot", f.Value)
		})
	}
	if verdict == Full {
		m.metrics.dropped.WithLabelValues(dropTable).Inc()
	}
	return verdict == Changed
}

// gossipFact queues f for gossip.
func (m *Members) gossipFact(f Fact) {
	body, err := AppendFact(nil, &f)
	if err != nil {
		return // callers have validated f
	}
	if m.queue.NumQueued() >= maxQueue {
		m.queue.Prune(maxQueue - 1)
		m.metrics.dropped.WithLabelValues(dropQueue).Inc()
	}
	m.queue.QueueBroadcast(broadcast{string(rune(f.Kind)) + f.Subject, body})
	m.metrics.sent.Inc()
}

// receiveFact merges a gossiped fact and forwards it if it is new, which memberlist does not do.
func (m *Members) receiveFact(b []byte) {
	f, err := ParseFact(b)
	if err != nil {
		m.metrics.dropped.WithLabelValues(dropMalformed).Inc()
		return
	}
	m.metrics.received.Inc()
	if m.merge(f) {
		m.gossipFact(f)
		m.deliverFact(f)
	}
}

func (m *Members) deliverFact(f Fact) {
	if f.Kind != departure {
		m.config.OnFact(f)
	}
}

// takeLearned gives the facts that Learn brought since the last call, as they are now.
func (m *Members) takeLearned() []Fact {
	m.mu.Lock()
	defer m.mu.Unlock()
	news := make([]Fact, 0, len(m.learned))
	for key := range m.learned {
		f, _ := m.table.Get(key.kind, key.subject)
		news = append(news, f)
	}
	clear(m.learned)
	return news
}

// departureFact returns the fact that this node leaves. Its version is the time, so that it wins
// over an earlier boot's.
func (m *Members) departureFact() Fact {
	return Fact{
		Kind: departure, Subject: m.config.Name, Origin: m.config.Name,
		Version: uint64(time.Now().UnixNano()), Value: m.config.Meta.Boot,
	}
}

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
