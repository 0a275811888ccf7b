package bodyfilter

// Find returns the values, as they stand, of all members of a body's object that have one of
// the names: with escapes decoded and without regard to case, since parsers differ in which
// of several counts. There are none in a body that is no object for any parser. The error is
// an *Error, as that of Apply.
func Find(body []byte, names ...string) (values [][]byte, err error) {
	r := Rules{Strip: names}
	e := edit{scanner: scanner{body: body}}
	if found, err := e.findObject(); !found {
		return nil, err
	}
	e.byte('{', "an object")
	for more := e.class() != closer; more; {
		v, ok := e.member(&r)
		if !ok {
			return nil, e.fault
		}
		if v.drop {
			values = append(values, body[e.valueAt:e.pos])
		}
		e.space()
		if more = e.class() == comma; more {
			e.byte(',', "a comma")
		}
	}
	if !e.byte('}', "a comma or the } that ends the object") {
		return nil, e.fault
	}
	return values, nil
}
