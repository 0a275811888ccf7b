package member

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/tinylib/msgp/msgp"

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
	dst = msgp.AppendArrayHeader(dst, uint32(factFields+min(len(f.Text), 1)))
	dst = msgp.AppendUint8(dst, uint8(f.Kind))
	dst = msgp.AppendString(dst, f.Subject)
	dst = msgp.AppendUint64(dst, f.Version)
	dst = msgp.AppendUint64(dst, f.Value)
	dst = msgp.AppendString(dst, f.Origin)
	if f.Text != "" {
		dst = msgp.AppendString(dst, f.Text)
	}
	return dst, nil
}

// ParseFact decodes a fact from an untrusted sender. It rejects oversized or nested input, and
// skips the numbers and strings that a newer node adds.
func ParseFact(b []byte) (f Fact, err error) {
	fields, rest, err := msgp.ReadArrayHeaderBytes(b)
	if err != nil || len(b) > maxFact || fields < factFields || fields > maxFields {
		return Fact{}, fmt.Errorf("%w: %d fields in %d bytes", errFact, fields, len(b))
	}
	var kind uint64
	into := [maxFields]any{&kind, &f.Subject, &f.Version, &f.Value, &f.Origin, &f.Text}
	for i, to := range into[:fields] {
		if rest, err = readField(rest, to); err != nil {
			return Fact{}, fmt.Errorf("%w: field %d: %w", errFact, i, err)
		}
	}
	if len(rest) > 0 {
		return Fact{}, fmt.Errorf("%w: %d bytes too many", errFact, len(rest))
	}
	f.Kind = FactKind(min(kind, 256)) // 256 becomes 0, which is none
	return f, f.validate()
}

// readField reads a number or a string into to, or skips one if to is nil.
func readField(b []byte, to any) (rest []byte, err error) {
	switch to := to.(type) {
	case *uint64:
		*to, rest, err = msgp.ReadUint64Bytes(b)
	case *string:
		*to, rest, err = msgp.ReadStringBytes(b)
	default:
		if _, rest, err = msgp.ReadStringZC(b); err != nil {
			_, rest, err = msgp.ReadUint64Bytes(b)
		}
	}
	return rest, err
}
