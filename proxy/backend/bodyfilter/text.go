package bodyfilter

import "kvca/state/cbr"

// Text is a body with what is known about its layout. Text{Data: body} works for any body, but each
// lookup then walks through all of it.
type Text struct {
	Data []byte
	// Long must be zero, or have come from reading this very Data.
	Long cbr.LongValues
}

// Find returns the values, as they are written, of all fields of the body's object that have one of
// the names. It compares names with escapes decoded and without regard to case, since parsers
// differ in which of several counts. There are none in a body that is not an object for any parser.
// The error is an *Error, as for Apply.
func (t Text) Find(names ...string) (values [][]byte, err error) {
	err = t.eachMember(func(k key, value []byte) {
		if k.firstMatch(names) != "" {
			values = append(values, value)
		}
	})
	if err != nil {
		return nil, err
	}
	return values, nil
}

// Find is Text.Find for a short text, or for one that is searched only once.
func Find(object []byte, names ...string) (values [][]byte, err error) {
	return Text{Data: object}.Find(names...)
}

// EachMember calls visit for the fields of the body's object, in their order and with their names
// decoded. The error comes from Find.
func (t Text) EachMember(visit func(name string, value []byte)) error {
	return t.eachMember(func(k key, value []byte) { visit(string(k.plain)+k.decoded, value) })
}

func (t Text) eachMember(visit func(k key, value []byte)) error {
	s := scanner{body: t.Data, long: t.Long}
	if found, err := s.findObject(); !found {
		return err
	}
	s.enter()
	for more := !s.isAt('}'); more; more = s.comma() {
		k, ok := s.key()
		start := s.pos
		if !ok || !s.value() {
			return s.fault
		}
		visit(k, t.Data[start:s.pos])
	}
	if !s.leave('}', "a comma or the } that ends the object") {
		return s.fault
	}
	return nil
}

// SpanOf returns where a value of Find, or a part of one, lies in the body.
func (t Text) SpanOf(part []byte) cbr.Span {
	start := cap(t.Data) - cap(part)
	return cbr.Span{Start: start, End: start + len(part)}
}

// With returns the body with rules applied that reject nothing. The result is a copy, or t itself
// if they change nothing. The error comes from Apply.
func (t Text) With(r *Rules) (Text, error) {
	d := Draft{Text: t}
	if err := d.Apply(r); err != nil {
		return Text{}, err
	}
	return d.Text, nil
}

// EachElement calls visit for the elements of a JSON array until it returns false. Other
// values have none.
func EachElement(value []byte, visit func([]byte) bool) {
	s := scanner{body: value}
	for more := s.byte('[', "an array"); more; more = s.byte(',', "a comma") {
		if start := s.pos; !s.value() || !visit(value[start:s.pos]) {
			return
		}
	}
}
