package cbr

import (
	"bytes"
	"fmt"
	"io"
)

// Encoder reads requests. It is made to be kept and used again, by one goroutine
// at a time; the zero value is ready.
type Encoder struct {
	// CacheName returns the name that stands for a resolved model in the CBR, so that several names
	// can share a cache. With nil it is the model's own.
	CacheName func(model string) string

	body  []byte
	pos   int // in body, where reading stands
	depth int // of the arrays and objects around pos
	err   error

	// out is the encoded output, in body order. fields locates in it the fields of the objects
	// that are still open. The others are scratch for sorting fields.
	out    []byte
	fields []field
	swap   []byte
	moved  []field
	runs   []run

	template knownTemplate // of the last model that needed it

	endpoint   Endpoint
	modelSpan  [2]int
	long       LongValues
	inputs     [len(inputLists)]int64 // the lengths of those lists
	hasOptions bool                   // the body has stream_options; fields lacks one that is null
	lastModel  string                 // of the request before, which often has the same
	cutsPrompt bool                   // the engine cuts the prompt to leave room for the response
	ends       ends                   // of the last prompt read
	firstEnds  [maxFirstEnds]int      // the memory of ends.first
	outline    Outline                // of the last request, until it is taken
	followUp   bool                   // of the last prompt read
	turn       turnState              // likewise
	toolResult bool                   // the last content read has a tool's result
	systemText bool                   // the last message read is system text
	userText   bool                   // the last message read is one that the user has written
	media      bool                   // something stands as a digest in out
	references bool                   // the last prompt read names a stored item
	prompts    int64                  // how many the last prompt read lists; 0 if it is no list of prompts
}

// MaxBody is the longest body that is read, in bytes. Memory is bounded by the body, so the proxy's
// body limit is the effective one.
const MaxBody = 1 << 30

// Limits on the scratch memory that an Encoder keeps. They suffice for nearly all requests, and
// keep one request of 100 MB from pinning that much.
const (
	maxKeptBytes  = 4 << 20
	maxKeptFields = 64 << 10
	maxKeptModel  = 1 << 10
)

// Resolve turns the model's name as the client gave it into the one that backends know, and gives
// the rules for that model, nil for the built-in ones. On an engine's native endpoint the name is
// "" if the body has none.
type Resolve = func(model string) (string, *Rules, error)

// scratchPerField is the memory for locating and sorting one field of an object, in bytes, with
// the room that its lists have to grow.
const scratchPerField = 56

// ScratchBytes estimates the memory that Encode holds at most for a body: the encoded form, a
// second one while fields are sorted, and the lists of fields.
func ScratchBytes(body []byte) int {
	return 2*len(body) + scratchPerField*bytes.Count(body, []byte{':'})
}

// New makes an Encoder.
func New() *Encoder { return new(Encoder) }

// Encode reads a request to an endpoint and writes its CBR to w, which is usually a chain.Hasher.
// resolve is called once the model is known and before anything else is validated; it may be nil.
//
// The error is an *Error where the body is at fault, and otherwise the error of resolve
// or of w, as it is. Nothing has been written to w unless w has failed itself. The
// body is neither kept nor changed. After an error about the model, the Request still says what the
// other top-level fields do.
func (e *Encoder) Encode(ep Endpoint, body []byte, resolve Resolve, w io.Writer) (Request, error) {
	defer e.release()
	if !e.begin(ep, body) {
		return Request{}, e.err
	}
	f, ok := e.topLevel()
	if !ok {
		return Request{}, e.err
	}
	req := Request{Endpoint: e.endpoint, ModelSpan: e.modelSpan, HasStreamOptions: e.hasOptions}
	e.describe(&req, &f)
	rules, err := e.resolve(&req, &f, resolve)
	if err != nil {
		return req, err
	}
	if e.endpoint != Other {
		req.Bytes, err = e.write(w, &req, &f, rules)
	}
	return req, err
}

// begin prepares for a body.
func (e *Encoder) begin(ep Endpoint, body []byte) bool {
	if int(ep) >= len(endpoints) {
		ep = Other
	}
	e.endpoint, e.body, e.pos, e.depth, e.err = ep, body, 0, 0, nil
	e.out, e.fields = e.out[:0], e.fields[:0]
	e.beginEnds()
	e.outline = Outline{}
	e.modelSpan, e.cutsPrompt, e.followUp, e.media = [2]int{}, false, false, false
	e.hasOptions = false
	e.long = LongValues{}
	e.turn = turnState{}
	e.references, e.prompts = false, 0
	if !e.fits(len(body)) {
		return false
	}
	if need := len(body) + 4*slack; cap(e.out) < need {
		e.out = make([]byte, 0, need)
	}
	return true
}

// fits reports whether a body of that many bytes is read. Offsets into what is
// encoded, which is at most twice the body, have 32 bits.
func (e *Encoder) fits(size int) bool {
	if size <= MaxBody {
		return true
	}
	return e.fail(CodeTooLarge, MaxBody, "the request body has %d bytes; send at most %d", size, MaxBody)
}

// release drops the body, and any scratch buffer that is too large to keep.
func (e *Encoder) release() {
	e.body, e.err = nil, nil
	if cap(e.out) > maxKeptBytes {
		e.out = nil
	}
	if cap(e.swap) > maxKeptBytes {
		e.swap = nil
	}
	if max(cap(e.fields), cap(e.runs), cap(e.moved)) > maxKeptFields {
		e.fields, e.runs, e.moved = nil, nil, nil
	}
	if len(e.lastModel) > maxKeptModel {
		e.lastModel = ""
	}
	if len(e.template.model) > maxKeptModel {
		e.template = knownTemplate{}
	}
}

// topLevel reads the body and leaves the fields of its object in order, each
// once, in the encoder's list.
func (e *Encoder) topLevel() (f schemaObject, ok bool) {
	e.space()
	if e.peek() != '{' {
		return f, e.failNotObject()
	}
	f, ok = e.readFields(topLevel, (*Encoder).notedValue)
	if !ok {
		return f, false
	}
	if e.space(); e.pos < len(e.body) {
		return f, e.unexpected("the end of the body")
	}
	e.sortTopLevel(&f)
	return f, true
}

// failNotObject records the error for a body that is not a JSON object.
func (e *Encoder) failNotObject() bool {
	var what string
	switch c := e.peek(); {
	case c == '[':
		what = "an array"
	case c == '"':
		what = "a string"
	case c == '-' || c-'0' <= 9:
		what = "a number"
	case c == 't' || c == 'f' || c == 'n':
		what = "a literal"
	default:
		return e.unexpected("the { that starts an object")
	}
	return e.fail(CodeNotAnObject, e.pos, "the request body should be a JSON object, but starts as %s; send the request's fields in { }", what)
}

// notedValue is topLevelValue, and notes where the value lies.
func (e *Encoder) notedValue(name []byte) bool {
	start, isModel := e.pos, string(name) == "model"
	if !e.topLevelValue(name) {
		return false
	}
	e.long.Add(Span{start, e.pos})
	if isModel {
		e.modelSpan = [2]int{start, e.pos}
	}
	return true
}

// topLevelValue reads the value of the field of that name.
func (e *Encoder) topLevelValue(name []byte) bool {
	switch {
	case string(name) == "stream_options":
		e.hasOptions = true
		return e.fixedValue()
	case e.endpoint == Other:
		return e.otherValue(name)
	case string(name) == endpoints[e.endpoint].prompt:
		return e.prompt()
	case e.endpoint == Messages && string(name) == "system":
		return e.system()
	case string(name) == "thinking":
		return e.thinking()
	}
	if kind := topLevelMedia(name); kind != 0 && endpoints[e.endpoint].native {
		return e.mediaList(kind)
	}
	return e.fixedValue()
}

// sortTopLevel is sortFields without moving any bytes: they are written field by field anyway.
func (e *Encoder) sortTopLevel(f *schemaObject) {
	if f.sorted {
		return
	}
	e.moved = e.moved[:0]
	for _, r := range e.effectiveFields(f) {
		e.moved = append(e.moved, e.fields[r.last])
	}
	e.fields = append(e.fields[:f.base], e.moved...)
}

// resolve finds the model and its rules.
func (e *Encoder) resolve(req *Request, f *schemaObject, resolve Resolve) (*Rules, error) {
	name := textOf(e.find(f, "model"))
	if len(name) == 0 && (resolve == nil || !endpoints[e.endpoint].native) {
		return nil, e.missingModel(e.find(f, "model"))
	}
	if string(name) != e.lastModel {
		e.lastModel = string(name)
	}
	req.Model, req.ClientModel = e.lastModel, e.lastModel
	if resolve == nil {
		return nil, nil
	}
	model, rules, err := resolve(req.ClientModel)
	if err != nil {
		return nil, err
	}
	req.Model = model
	return rules, nil
}

func (e *Encoder) missingModel(value []byte) error {
	came := "is not a string"
	switch {
	case value == nil:
		came = "is missing"
	case value[0] == tagString:
		came = "is empty"
	}
	return &Error{
		Code: CodeMissingModel, Param: "model", Offset: int64(e.modelSpan[0]),
		Message: "model " + came + "; name the model as a string, one of those that GET /v1/models lists",
	}
}

// Codes of an Error. They are part of the gateway's interface: clients branch on
// them, so they never change.
const (
	CodeInvalidJSON  = "invalid_json"  // the body is not one strict JSON text
	CodeNotAnObject  = "not_an_object" // the body is JSON, but no object
	CodeInvalidUTF8  = "invalid_utf8"  // a string holds bytes that are no UTF-8
	CodeTooDeep      = "too_deep"      // arrays and objects nest deeper than MaxDepth
	CodeTooLarge     = "too_large"     // the body is longer than MaxBody
	CodeMissingModel = "missing_model" // no model, or one that is no string or empty
)

// Error says why a request cannot be read. All of them are the client's fault and are shown to it:
// a 400, or a 413 for CodeTooLarge.
type Error struct {
	Code    string // one of the codes above
	Message string // what was expected, what came, what to do
	Param   string // the top-level field at fault, "" where it is the body
	Offset  int64  // of the body's first byte at fault, from 0
}

// Error is the message.
func (err *Error) Error() string { return err.Message }

// fail notes the first fault, which ends the reading of the body, and returns
// false, for the parsing methods to hand up.
func (e *Encoder) fail(code string, at int, format string, args ...any) bool {
	e.err = &Error{Code: code, Message: fmt.Sprintf(format, args...), Offset: int64(at)}
	return false
}

// unexpected records a syntax error at the current position.
func (e *Encoder) unexpected(want string) bool {
	return e.invalid(e.pos, want)
}

func (e *Encoder) invalid(at int, want string) bool {
	return e.fail(CodeInvalidJSON, at, "the request body is not valid JSON: byte %d should be %s, but is %s; send one JSON object in UTF-8", at, want, e.describeByte(at))
}

// describeByte describes the byte at an offset, for a message.
func (e *Encoder) describeByte(at int) string {
	if at >= len(e.body) {
		return "the end of the body"
	}
	if c := e.body[at]; c > ' ' && c < 0x7F {
		return fmt.Sprintf("%q", rune(c))
	}
	return fmt.Sprintf("the byte 0x%02X", e.body[at])
}

// maxEnds is how many of the last message ends are reported to a Marker.
const maxEnds = 8

// maxFirstEnds is how many of the first message ends an Outline has.
const maxFirstEnds = 128

// Marker is an optional interface of the writer passed to Encode. It is notified where each of the
// last messages ends, right after that message's last byte was written. A follow-up repeats all
// messages of the request before it, so it meets that request's end at one of these.
type Marker interface{ Mark() }

// ends are where the last messages of the prompt end, counted from its start.
type ends struct {
	start int // of the prompt, in the encoder's out
	count int // of all messages
	lead  int // end of the first message if that is system text, else 0
	// head is the end of all leading system messages, opening the end of the message after them.
	head, opening int
	// first has the ends of the messages after the head, counted from the head. lastUser is the
	// number of messages up to the last one that the user has written.
	first                []int
	behindHead, lastUser int
	last                 [maxEnds]int // a ring
	ordered              [maxEnds]int // scratch of writePrompt
}

// beginEnds starts a prompt at the end of the output. An empty head ends at offset 1, after the
// prompt's tag.
func (e *Encoder) beginEnds() { e.ends = ends{start: len(e.out), head: 1, first: e.firstEnds[:0]} }

func (e *Encoder) addEnd() {
	e.ends.last[e.ends.count%maxEnds] = len(e.out) - e.ends.start
	e.ends.count++
}

// markedMessage reads one message and notes where it ends.
func (e *Encoder) markedMessage() bool {
	if !e.message() {
		return false
	}
	if e.addEnd(); e.ends.count == 1 && e.systemText {
		e.ends.lead = len(e.out) - e.ends.start
	}
	switch end := len(e.out) - e.ends.start; {
	case e.ends.opening > 0:
	case e.systemText:
		e.ends.head = end
	default:
		e.ends.opening = end
	}
	if e.ends.opening > 0 {
		e.addFirstEnd(e.userText)
	}
	return true
}

// addFirstEnd notes the end of a message after the head.
func (e *Encoder) addFirstEnd(ofUser bool) {
	if len(e.ends.first) < maxFirstEnds {
		e.ends.first = append(e.ends.first, len(e.out)-e.ends.start-e.ends.head)
	}
	e.ends.behindHead++
	if ofUser {
		e.ends.lastUser = e.ends.behindHead
	}
}
