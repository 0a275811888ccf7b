// Package document is the strict YAML (and JSON) reader for settings, keys files and backend lists.
//
// Values stay text, so 1.10 does not become 1.1; callers convert them with this package's
// functions. Anchors, aliases, tags and second documents are refused, so that a file means what it
// shows.
package document

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"
)

// Kind is the shape of a value.
type Kind uint8

// The kinds.
const (
	Nothing    Kind = iota // null, or a key without a value
	Scalar                 // a single value, in Text
	Sequence               // a list, in List
	Mapping                // in Fields
	Unreadable             // Text says why, as in "is YAML's anchor"
)

var kindNames = [...]string{"empty", "a single value", "a list", "a mapping", "unreadable"}

func (k Kind) String() string { return kindNames[k] }

// Value is one value of a file.
type Value struct {
	Line   int // from 1; 0 if it is not from a file
	Kind   Kind
	Text   string
	List   []Value
	Fields []Field
}

// Field is one key of a mapping with its value.
type Field struct {
	Key   string
	Line  int
	First int // line of the same key earlier in the mapping, 0 for none
	Value Value
}

// Is describes the value's shape for an error, such as "a list".
func (v Value) Is() string {
	if v.Kind == Unreadable {
		return v.Text
	}
	return v.Kind.String()
}

// Of returns a key's value, of kind Nothing if the key is absent.
func (v Value) Of(key string) Value {
	for _, f := range v.Fields {
		if f.Key == key {
			return f.Value
		}
	}
	return Value{}
}

// Elements returns the value as a list: a scalar or mapping is a list of one, and null is empty. ok
// is false for an unreadable value.
func (v Value) Elements() (list []Value, ok bool) {
	switch v.Kind {
	case Sequence:
		return v.List, true
	case Nothing:
		return nil, true
	case Scalar, Mapping:
		return []Value{v}, true
	}
	return nil, false
}

// Fault is an error in a document's syntax or encoding. It never quotes the text, which may hold
// secrets.
type Fault struct {
	Line int // 0 for no single line
	Text string
}

func (f Fault) Error() string {
	if f.Line > 0 {
		return fmt.Sprintf("line %d: %s", f.Line, f.Text)
	}
	return f.Text
}

// maxNesting limits nesting, because the parser's time grows with its square.
const maxNesting = 32

// Read parses a text. If none of it is usable, it returns an Unreadable value and a fault.
// Otherwise faults describe skipped parts.
func Read(text []byte) (Value, []Fault) {
	refused := func(line int, format string, args ...any) (Value, []Fault) {
		return Value{Kind: Unreadable, Text: "unreadable"}, []Fault{{line, fmt.Sprintf(format, args...)}}
	}
	text, err := Plain(text)
	if err != nil {
		return refused(0, "%v", err)
	}
	if depth := nesting(text); depth > maxNesting {
		return refused(0, "nests %d deep: nothing here needs more than %d", depth, maxNesting)
	}
	if start := bytes.TrimSpace(text); bytes.HasPrefix(start, []byte("//")) || bytes.HasPrefix(start, []byte("/*")) {
		return refused(0, "begins with a %s comment, which neither JSON nor YAML has: want #", start[:2])
	}
	text = withPlainSpaces(text)
	file, err := parser.ParseBytes(text, 0, parser.AllowDuplicateMapKey())
	if err != nil {
		line, message := syntaxFault(err)
		if bytes.HasPrefix(bytes.TrimSpace(text), []byte("```")) {
			message = ": it is wrapped in ``` lines: remove them"
		}
		return refused(line, "invalid YAML%s", message)
	}
	var top Value
	var faults []Fault
	for _, doc := range file.Docs {
		switch {
		case doc.Body == nil || doc.Body.Type() == ast.CommentType || doc.Body.Type() == ast.NullType:
		case top.Kind != Nothing:
			faults = append(faults, Fault{lineOf(doc.Body.GetToken()), "a second document: want one"})
		default:
			top = converter{damaged: !utf8.Valid(text)}.value(doc.Body)
		}
	}
	if top.Kind == Unreadable {
		return refused(top.Line, "is %s", top.Text)
	}
	return top, faults
}

// nesting estimates the nesting depth from open brackets and consecutive dashes, including those in
// strings.
func nesting(text []byte) (deepest int) {
	open, dashes := 0, 0
	for i, c := range text {
		switch c {
		case '[', '{':
			open++
		case ']', '}':
			open--
		}
		switch {
		case (c == '-' || c == '?') && i+1 < len(text) && text[i+1] == ' ':
			dashes++
		case c != ' ':
			dashes = 0
		}
		deepest = max(deepest, open, dashes)
	}
	return deepest
}

// syntaxFault returns a syntax error's line and message, without quoted text that may be secret.
func syntaxFault(err error) (line int, message string) {
	var known yaml.Error
	if !errors.As(err, &known) {
		return 0, ""
	}
	message, _, _ = strings.Cut(known.GetMessage(), `"`)
	if strings.Contains(message, "'\t'") {
		message = "there is a tab: indent by spaces"
	}
	return lineOf(known.GetToken()), ": " + strings.TrimRight(message, ": ")
}

func lineOf(t *token.Token) int {
	if t == nil || t.Position == nil {
		return 0
	}
	return t.Position.Line
}

// converter turns the parser's nodes into Values.
type converter struct {
	damaged bool // the text has invalid UTF-8, which the parser replaces by U+FFFD
}

func (c converter) value(n ast.Node) Value {
	v := Value{Line: lineOf(n.GetToken())}
	switch n := n.(type) {
	case *ast.NullNode:
	case *ast.StringNode:
		v.Kind, v.Text = Scalar, n.Value
	case *ast.LiteralNode:
		v.Kind, v.Text = Scalar, n.Value.Value
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode, *ast.InfinityNode, *ast.NanNode:
		v.Kind, v.Text = Scalar, n.GetToken().Value
	case *ast.SequenceNode:
		v.Kind = Sequence
		for _, e := range n.Values {
			v.List = append(v.List, c.value(e))
		}
	case *ast.MappingNode:
		v.Kind, v.Fields = Mapping, c.fields(n.Values)
		if len(n.Values) == 1 && n.Start.Type != token.MappingStartType && isOneWord(n.Values[0]) {
			one := v.Fields[0]
			if word := n.Values[0].Value.GetToken(); word.Type == token.NullType { // as in tiny:null
				one.Value = Value{Kind: Scalar, Text: word.Value}
			}
			if one.Value.Kind == Scalar {
				return Value{Line: one.Line, Kind: Scalar, Text: one.Key + ":" + one.Value.Text}
			}
		}
	case *ast.MappingValueNode:
		v.Kind, v.Fields = Mapping, c.fields([]*ast.MappingValueNode{n})
	default:
		v.Kind, v.Text = Unreadable, fmt.Sprintf("YAML's %v, which is not supported", n.Type())
	}
	switch {
	case v.Kind == Scalar && c.damaged && strings.ContainsRune(v.Text, utf8.RuneError):
		v.Kind, v.Text = Unreadable, "not UTF-8 (save the file as UTF-8)"
	case len(v.Fields) > 0:
		v.Line = v.Fields[0].Line // the node's own token is the colon
	}
	return v
}

// isOneWord reports whether a pair is really one word with a colon, such as llama3:8b, which the
// parser splits in flow style.
func isOneWord(n *ast.MappingValueNode) bool {
	key, colon, value := n.Key.GetToken(), n.Start, n.Value.GetToken()
	if key == nil || colon == nil || value == nil || key.Type == token.DoubleQuoteType || key.Type == token.SingleQuoteType {
		return false
	}
	return colon.Position.Line == value.Position.Line && colon.Position.Column+1 == value.Position.Column
}

func (c converter) fields(values []*ast.MappingValueNode) []Field {
	list := make([]Field, len(values))
	first := make(map[string]int, len(values))
	for i, v := range values {
		t := v.Key.GetToken()
		list[i] = Field{Key: t.Value, Line: lineOf(t), First: first[t.Value], Value: c.value(v.Value)}
		if list[i].First == 0 {
			first[t.Value] = max(list[i].Line, 1)
		}
	}
	return list
}
