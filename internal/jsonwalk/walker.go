// Package jsonwalk finds values by their place in a JSON text that comes in pieces. It keeps almost nothing of the text.
//
// A Shape names the places. With one for usage.prompt_tokens, the text
//
//	{"metadata": {"usage": {"prompt_tokens": 1}}, "usage": {"prompt_tokens": 700}}
//
// yields 700 and nothing else, since the walker skips all of metadata. It checks the grammar of the objects and arrays that it enters.
// Of skipped ones it checks only that they end. Any word passes as a literal, because Python writes NaN and -Infinity.
//
// Use this package for any new scan of JSON on a hot path. Four older scanners do what the walker
// can't: package cbr validates and re-encodes a whole request, package bodyfilter rejects ambiguous
// bodies, kvtransfer.Redact removes a field from a stream, and kvca usage reads flat lines faster.
package jsonwalk

// Field is the caller's number for a place. Values of the field 0 are not reported.
type Field uint8

// Shape says what is wanted of a value. It never changes, and may contain itself.
type Shape struct {
	Field Field
	// Members has the walker enter an object. Others is the shape of its further members, nil to skip them.
	Members []Member
	Others  *Shape
	// Elements has the walker enter an array.
	Elements *Shape
	// Measured asks for a value's Size in place of its Text.
	Measured bool
}

// Member is an object's member, by its decoded name.
type Member struct {
	Name  string
	Shape *Shape
}

func (s *Shape) member(written []byte) *Shape {
	name := Unescape(written)
	for i := range s.Members {
		if m := &s.Members[i]; m.Name == string(name) {
			return m.Shape
		}
	}
	return s.Others
}

// Kind says what a Value is.
type Kind uint8

// The kinds.
const (
	String  Kind = iota + 1
	Literal      // a number, true, false or null
	Nested       // an object or array that was not entered
	Opening      // the start of one that is entered
	Closing      // its end
	name         // a member's name, which is never reported
)

// Value is what stands at a wanted place.
type Value struct {
	Field Field
	Kind  Kind
	// Text is as written, without a string's quotes. It is valid during the visit, and cut to MaxText.
	Text []byte
	// Size is the length of a Measured value: TextSize for a string, and else the bytes as written.
	Size int
	// Start and End are where the value's last part stands in the piece, without quotes.
	Start, End int
}

const (
	// MaxText bounds Value.Text, in bytes.
	MaxText = 4 << 10
	// maxDepth bounds the entered objects and arrays. Deeper ones are skipped.
	maxDepth = 10
)

// expectation is what the grammar allows next.
type expectation uint8

const (
	wantValue expectation = iota
	wantFirstValue
	wantName
	wantFirstName
	wantColon
	wantComma
	wantNothing // the text is malformed
)

// Walker reads objects or arrays that follow each other. Reset must come first.
type Walker struct {
	root    *Shape
	entered [maxDepth]*Shape
	closers [maxDepth]byte
	depth   int
	want    expectation
	next    *Shape // of the value that comes next or is being read; nil to skip it
	isWhole bool   // a top-level value has ended, and no other has begun

	// A token is a name, or a value that is not entered. It may span pieces.
	token Kind // 0 between tokens
	skip  skipper
	size  int
	kept  []byte // its parts in earlier pieces
}

// Reset begins a text.
func (w *Walker) Reset(root *Shape) {
	w.root, w.next = root, root
	w.depth, w.size = 0, 0
	w.want = wantValue
	w.isWhole = false
	w.token = 0
	w.skip = skipper{}
	w.kept = w.kept[:0]
}

// IsWhole reports whether the text so far is complete.
func (w *Walker) IsWhole() bool { return w.isWhole && !w.IsMalformed() }

// IsMalformed reports whether no continuation can make the text whole.
func (w *Walker) IsMalformed() bool { return w.want == wantNothing }

// Feed reads the next piece, and visits each wanted value that ends in it. The piece is not kept.
func (w *Walker) Feed(b []byte, visit func(Value)) {
	at := 0
	if w.token != 0 && len(b) > 0 {
		at = w.readToken(b, 0, visit)
	}
	for at < len(b) && w.want != wantNothing {
		switch c := b[at]; {
		case c <= ' ' && isSpace(c):
			at++
		case c == '"' && (w.want == wantName || w.want == wantFirstName):
			w.token = name
			at = w.readToken(b, at+1, visit)
		case c == ':' && w.want == wantColon:
			w.want = wantValue
			at++
		case c == ',' && w.want == wantComma:
			w.beginItem(wantName, wantValue)
			at++
		case c == '}' || c == ']':
			w.leave(c, visit)
			at++
		case w.want == wantValue || w.want == wantFirstValue:
			at = w.beginValue(b, at, visit)
		default:
			w.want = wantNothing
		}
	}
}

// beginItem awaits a member or an element of the innermost object or array.
func (w *Walker) beginItem(inObject, inArray expectation) {
	if w.closers[w.depth-1] == '}' {
		w.want = inObject
		return
	}
	w.want = inArray
	w.next = w.entered[w.depth-1].Elements
}

// beginValue reads from a value's first byte on, and returns where reading goes on.
func (w *Walker) beginValue(b []byte, at int, visit func(Value)) int {
	w.isWhole = false
	switch c, s := b[at], w.next; {
	case c == '{' || c == '[':
		if s != nil && w.depth < maxDepth && (c == '{' && s.Members != nil || c == '[' && s.Elements != nil) {
			w.enter(c, visit)
			return at + 1
		}
		w.token = Nested
		w.skip.opener = c
	case w.depth == 0, c == ',', c == ':':
		w.want = wantNothing
		return at
	case c == '"':
		w.token = String
		at++
	default:
		w.token = Literal
	}
	return w.readToken(b, at, visit)
}

func (w *Walker) enter(opener byte, visit func(Value)) {
	if w.next.Field != 0 {
		visit(Value{Field: w.next.Field, Kind: Opening})
	}
	w.entered[w.depth] = w.next
	w.closers[w.depth] = closerOf(opener)
	w.depth++
	w.beginItem(wantFirstName, wantFirstValue)
}

func (w *Walker) leave(closer byte, visit func(Value)) {
	mayEnd := w.want == wantComma || w.want == wantFirstName || w.want == wantFirstValue
	if !mayEnd || w.closers[w.depth-1] != closer {
		w.want = wantNothing
		return
	}
	w.depth--
	if field := w.entered[w.depth].Field; field != 0 {
		visit(Value{Field: field, Kind: Closing})
	}
	w.endValue()
}

func (w *Walker) endValue() {
	w.want = wantComma
	if w.depth == 0 {
		w.want = wantValue
		w.next = w.root
		w.isWhole = true
	}
}

// readToken reads the part of the current token that begins at start, and returns where reading goes on.
func (w *Walker) readToken(b []byte, start int, visit func(Value)) int {
	kind, wasEscaped := w.token, w.skip.escaped
	var length, quotes int
	switch kind {
	case Literal:
		length = LiteralEnd(b[start:])
	case Nested:
		length = w.skip.nestedEnd(b[start:])
	default:
		length, quotes = w.skip.stringEnd(b[start:]), 1
	}
	ends := length >= 0
	if !ends {
		length = len(b) - start
	}
	part := b[start : start+length]
	isWanted := kind == name || w.next != nil && w.next.Field != 0
	switch {
	case !isWanted:
	case kind != name && w.next.Measured:
		w.measure(part, wasEscaped)
		part = nil
	case !ends || len(w.kept) > 0:
		w.kept = append(w.kept, part[:min(len(part), MaxText-len(w.kept))]...)
		part = w.kept
	}
	if !ends {
		return len(b)
	}
	if kind == name {
		w.next = w.entered[w.depth-1].member(part)
		w.want = wantColon
	} else {
		if isWanted {
			visit(Value{Field: w.next.Field, Kind: kind, Text: part[:min(len(part), MaxText)], Size: w.size, Start: start, End: start + length})
		}
		w.endValue()
	}
	w.token, w.size = 0, 0
	w.kept = w.kept[:0]
	return start + length + quotes
}

// measure adds a part of the current token to its size. isEscaped says that the part begins behind a backslash.
func (w *Walker) measure(part []byte, isEscaped bool) {
	switch {
	case w.token != String:
		w.size += len(part)
	case isEscaped && len(part) > 0:
		w.size += 1 - escapeSaves(part[0]) + TextSize(part[1:])
	default:
		w.size += TextSize(part)
	}
}
