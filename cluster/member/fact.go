package member

import (
	"cmp"
	"errors"
	"fmt"

	"kvca/state"
)

// FactKind is the type of a fact. A node stores and forwards unknown kinds, for newer nodes.
type FactKind uint8

// Kinds of facts.
const (
	Generation FactKind = iota + 1 // of a backend
	Drain                          // of a backend, by an operator
	Digest                         // of a node's settings
	Fleet                          // that an operator added (Value 1, Text says what) or removed (0) a backend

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
	Text    string // what the kind needs besides, at most 512 bytes; older nodes drop it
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
