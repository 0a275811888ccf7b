// Package document is the strict YAML (and JSON) reader for settings, keys files and backend lists.
//
// Values stay text, so 1.10 does not become 1.1; callers convert them with this package's
// functions. Anchors, aliases, tags and second documents are refused, so that a file means what it
// shows. A file may be in UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it.
package document

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Kind is the shape of a value.
type Kind uint8

// The kinds.
const (
	Nothing    Kind = iota // null, or a key without a value
	Scalar                 // a single value, in Text
	Sequence               // a list, in List
	Mapping                // in Fields
	Unreadable             // Text says why, as in "YAML's anchor"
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

var errZeroBytes = errors.New("has zero bytes, as UTF-16 without a byte order mark has: save it as UTF-8")

// Plain returns a file's text in UTF-8, with \n at the lines' ends. It returns the text even on error.
func Plain(file []byte) ([]byte, error) {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), file) // it replaces what it can't decode
	text = bytes.ReplaceAll(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")), []byte("\r"), []byte("\n"))
	if bytes.IndexByte(text, 0) >= 0 {
		return text, errZeroBytes
	}
	return text, nil
}

// nonBreakingSpace matches a non-breaking space in an indentation or after a key, as web pages and word
// processors insert it.
var nonBreakingSpace = regexp.MustCompile(`(?m)^([ -]*(?:[A-Za-z0-9_]+:)?)\x{a0}`)

// withPlainSpaces replaces such spaces.
func withPlainSpaces(text []byte) []byte {
	for nonBreakingSpace.Match(text) {
		text = nonBreakingSpace.ReplaceAll(text, []byte("$1 "))
	}
	return text
}

// Faults flattens an error made by errors.Join.
func Faults(err error) []error {
	if err == nil {
		return nil
	}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []error{err}
	}
	var list []error
	for _, e := range joined.Unwrap() {
		list = append(list, Faults(e)...)
	}
	return list
}

// JoinNames joins up to 20 names for a message, and counts the others.
func JoinNames(names []string) string {
	const most = 20
	if more := len(names) - most; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), more)
	}
	return strings.Join(names, ", ")
}

// Bool parses YAML's boolean spellings in any case, and 1 and 0.
func Bool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "true", "yes", "on", "1":
		return true, nil
	case "false", "no", "off", "0":
		return false, nil
	}
	return false, fmt.Errorf("%.40q: want true or false", text)
}

// Int reads a whole number, also in the forms that spreadsheets and Helm write: 1200.0 and
// 1e+06. It refuses 1.000, which means a thousand in many countries.
func Int(text string) (int, error) {
	n, err := strconv.Atoi(strings.TrimSuffix(text, ".0"))
	if f, bad := strconv.ParseFloat(text, 64); bad == nil && strings.ContainsAny(text, "eE") && f == math.Trunc(f) && math.Abs(f) <= math.MaxInt32 {
		return int(f), nil
	}
	return n, err
}

// durations are the units beyond the units of time.ParseDuration.
var durations = map[string]time.Duration{
	"": time.Second, "sec": time.Second, "second": time.Second, "seconds": time.Second,
	"min": time.Minute, "minute": time.Minute, "minutes": time.Minute,
	"hour": time.Hour, "hours": time.Hour, "d": 24 * time.Hour, "day": 24 * time.Hour, "days": 24 * time.Hour,
}

// Duration reads a duration in Go's notation, a number of seconds, or a number with a unit
// that systemd or nginx has, such as 5 min or 1d. Units may have any letter case, except for 5M, which means months to both of those.
func Duration(text string) (time.Duration, error) {
	if number, unit := cutUnit(text); unit == "M" && IsBareNumber(number) {
		return 0, fmt.Errorf("%.40q is ambiguous, since M may mean months: want one such as 5m for minutes", text)
	}
	lower := strings.ToLower(text)
	if d, err := time.ParseDuration(lower); err == nil {
		return d, nil
	}
	number, unit := cutUnit(lower)
	of, known := durations[unit]
	if !known {
		if d, err := time.ParseDuration(number + unit); err == nil { // 10 ms
			return d, nil
		}
	}
	n, err := strconv.ParseFloat(number, 64)
	if err != nil || !known || !(math.Abs(n)*float64(of) < math.MaxInt64) {
		return 0, fmt.Errorf("%.40q is not a duration: want one such as 500ms, 60s, 10m or 1d, or a number of seconds", text)
	}
	return time.Duration(n * float64(of)), nil
}

// IsBareNumber reports whether a text is a number without a unit, which Duration takes for seconds.
func IsBareNumber(text string) bool {
	_, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
	return err == nil
}

// sizes are the size units. As in Kubernetes, those with an i are powers of 1,024.
var sizes = map[string]int64{
	"": 1, "b": 1, "byte": 1, "bytes": 1,
	"k": 1e3, "m": 1e6, "g": 1e9, "t": 1e12, "kb": 1e3, "mb": 1e6, "gb": 1e9, "tb": 1e12,
	"ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30, "ti": 1 << 40, "kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "tib": 1 << 40,
}

// Size reads a number of bytes: plain, or with a unit such as Mi, MiB, M or MB in any letter
// case.
func Size(text string) (int64, error) {
	number, unit := cutUnit(text)
	of := sizes[strings.ToLower(unit)]
	n, err := strconv.ParseInt(number, 10, 64)
	if f, broken := strconv.ParseFloat(number, 64); err != nil && broken == nil && of > 1 && f*float64(of) < math.MaxInt64 {
		n, of, err = int64(f*float64(of)), 1, nil // 1.5GiB
	}
	if err != nil || of == 0 || n < 0 || n > math.MaxInt64/of {
		return 0, fmt.Errorf("%.40q is not a size: want bytes, or a number of KiB, MiB or GiB such as 96MiB", text)
	}
	return n * of, nil
}

// cutUnit splits a number from its trailing letters.
func cutUnit(text string) (number, unit string) {
	number = strings.TrimRightFunc(text, func(r rune) bool { return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' })
	return strings.TrimSpace(number), text[len(number):]
}

// String writes the value on one line, so that Read gives it back.
func (v Value) String() string {
	var parts []string
	switch v.Kind {
	case Sequence:
		for _, e := range v.List {
			parts = append(parts, e.String())
		}
		return "[" + strings.Join(parts, ", ") + "]"
	case Mapping:
		for _, f := range v.Fields {
			parts = append(parts, key(f.Key)+": "+f.Value.String())
		}
		return "{" + strings.Join(parts, ", ") + "}"
	case Scalar:
		return quoted(v.Text)
	}
	return "null"
}

// plainText matches text that never needs quotes. After a colon, the parser may take punctuation for
// the start of a new token.
var plainText = regexp.MustCompile(`^[A-Za-z0-9_/]([A-Za-z0-9_./=@%+*-]|:[A-Za-z0-9/])*$`)

// key quotes every key with a colon: the parser may end it at the first one.
func key(text string) string {
	if strings.Contains(text, ":") {
		return strconv.Quote(text)
	}
	return quoted(text)
}

func quoted(text string) string {
	if plainText.MatchString(text) && !strings.EqualFold(text, "null") {
		return text
	}
	return strconv.Quote(text)
}
