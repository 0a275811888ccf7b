package answer

import (
	"bytes"
	"errors"
	"slices"
	"strconv"

	"kvca/proxy/backend/bodyfilter"
)

// maxLimitedBytes bounds the non-streaming response, or the line of a stream, that a CountLimit holds.
const maxLimitedBytes = 64 << 20

// leadingSpace is what may stand before a JSON value, including a byte order mark.
const leadingSpace = " \t\r\n\ufeff"

var errTooLongToLimit = errors.New("the response is too long to check its counts of cached tokens")

// CountLimit lowers the cached tokens that a response reports to those that the client's own prompts explain. Without it, an engine
// that ignores cache salts tells a tenant how much of a text another tenant has sent, exact to the token.
//
// It changes only what the client gets. The Scanner, and so the router and the access log, see the engine's own counts.
type CountLimit struct {
	explained func(promptTokens int64) int64
	limit     int64 // from the latest count of the prompt; a later event may have the cached tokens alone
	held      []byte
	isNoJSON  bool // the response is audio or another format without counts
}

// NewCountLimit takes a function that returns how many tokens of a prompt may be shown as cached.
func NewCountLimit(explained func(promptTokens int64) int64) *CountLimit {
	return &CountLimit{explained: explained}
}

// Take replaces a.Take. It holds back each line of a stream until its end, and a non-streaming response until it is complete. A longer one
// than 64 MiB breaks the response. The result may have another length than the engine's bytes.
func (l *CountLimit) Take(a *Reader) []byte {
	piece := a.Take()
	if !a.Events && len(l.held) == 0 {
		text := bytes.TrimLeft(piece, leadingSpace)
		l.isNoJSON = l.isNoJSON || len(text) > 0 && text[0] != '{' && text[0] != '['
		if l.isNoJSON || len(text) == 0 { // leading white space keeps the client's connection open
			return piece
		}
	}
	if len(l.held)+len(piece) > maxLimitedBytes {
		l.held, a.Err = nil, errTooLongToLimit
		return nil
	}
	ready := 0
	if a.Err != nil && !a.Suspended() {
		ready = len(l.held) + len(piece)
	} else if a.Events {
		if end := bytes.LastIndexAny(piece, "\r\n"); end >= 0 {
			ready = len(l.held) + end + 1
		}
	}
	if len(l.held) > 0 || ready < len(piece) {
		l.held = append(l.held, piece...)
		piece, l.held = l.held[:ready], l.held[ready:]
	}
	return l.lower(piece, a.Events)
}

// lower returns whole lines of a stream, or a whole response, with lowered counts.
func (l *CountLimit) lower(text []byte, isStream bool) []byte {
	if !bytes.Contains(text, []byte("cache")) { // each count has that word in its name
		return text
	}
	e := countEditor{CountLimit: l, Draft: bodyfilter.Draft{Text: bodyfilter.Text{Data: text}}}
	for rest := text; len(rest) > 0; {
		value := rest
		if end := bytes.IndexAny(rest, "\r\n"); isStream && end >= 0 {
			value = rest[:end+1]
		}
		rest = rest[len(value):]
		value = bytes.TrimPrefix(bytes.TrimLeft(value, leadingSpace), []byte("data:"))
		e.visit(bytes.TrimLeft(value, leadingSpace))
	}
	e.Write()
	return e.Data
}

// countHolders are the fields below which engines report their own counts. Other fields may repeat what the client has sent.
var countHolders = []string{"usage", "timings", "prompt_progress", "meta_info", "choices", "message", "response", "__verbose"}

// countForm is one way in which an object reports cached tokens.
type countForm struct {
	// cached is the count's field. It stands in the object, or else in its field details.
	details, cached string
	// prompt counts the whole prompt. Where there is none, the prompt is the sum of cached, computed and written.
	prompt, computed, written string
}

var countForms = []countForm{
	{details: "prompt_tokens_details", cached: "cached_tokens", prompt: "prompt_tokens"},
	{details: "input_tokens_details", cached: "cached_tokens", prompt: "input_tokens"},
	{cached: "cached_tokens", prompt: "prompt_tokens"}, // SGLang, Kimi
	{cached: "cache_read_input_tokens", prompt: "prompt_tokens", computed: "input_tokens", written: "cache_creation_input_tokens"},
	{cached: "prompt_cache_hit_tokens", computed: "prompt_cache_miss_tokens"}, // DeepSeek
	{cached: "prompt_eval_cached_count", prompt: "prompt_eval_count"},         // Ollama
	{cached: "cache_n", computed: "prompt_n"},                                 // llama.cpp's timings
	{cached: "cache", prompt: "total"},                                        // llama.cpp's progress
}

// progressStep is the precision of llama.cpp's progress reports for a limited client. The exact progress begins at the cached tokens.
const progressStep = 1024

// countEditor collects the edits of one text.
type countEditor struct {
	*CountLimit
	bodyfilter.Draft
}

// fieldValues has the values of one object's fields, as parts of the editor's text.
type fieldValues map[string][]byte

// readFields returns no fields for a value that is no object.
func readFields(object []byte) fieldValues {
	values := make(fieldValues)
	_ = bodyfilter.Text{Data: object}.EachMember(func(name string, value []byte) { values[name] = value })
	return values
}

func (v fieldValues) count(name string) (n int64, ok bool) {
	number, err := strconv.ParseFloat(string(v[name]), 64)
	return int64(number), name != "" && err == nil
}

// visit lowers the counts in a JSON value and in its countHolders.
func (e *countEditor) visit(value []byte) {
	if len(value) > 0 && value[0] == '[' {
		bodyfilter.EachElement(value, func(element []byte) bool {
			e.visit(element)
			return true
		})
		return
	}
	values := readFields(value)
	for i := range countForms {
		e.lowerCount(values, &countForms[i])
	}
	for name, inner := range values {
		if slices.Contains(countHolders, name) {
			e.visit(inner)
		}
	}
}

// lowerCount lowers one form of count, and corrects the figures from which a client could work it out. It writes them in the
// same way whether or not the count was too high.
func (e *countEditor) lowerCount(values fieldValues, form *countForm) {
	holder := values
	if form.details != "" {
		holder = readFields(values[form.details])
	}
	cached, ok := holder.count(form.cached)
	if !ok {
		return
	}
	computed, hasComputed := values.count(form.computed)
	prompt, hasPrompt := values.count(form.prompt)
	if written, _ := values.count(form.written); hasComputed && !hasPrompt {
		prompt = cached + computed + written
	}
	if prompt > 0 {
		e.limit = e.explained(prompt)
	}
	shown := min(cached, e.limit)
	e.set(holder[form.cached], float64(shown))
	if hasComputed && !(hasPrompt && computed == prompt) { // beside prompt_tokens, input_tokens may be the whole prompt too
		computed += cached - shown
		e.set(values[form.computed], float64(computed))
	}
	if took, err := strconv.ParseFloat(string(values["prompt_ms"]), 64); err == nil && took > 0 && computed > 0 {
		e.set(values["prompt_per_token_ms"], took/float64(computed))
		e.set(values["prompt_per_second"], 1000*float64(computed)/took)
	}
	if processed, ok := values.count("processed"); ok && processed < prompt {
		e.set(values["processed"], float64(max(shown, processed/progressStep*progressStep)))
	}
}

// set replaces a value of the text, if it is there.
func (e *countEditor) set(value []byte, number float64) {
	if value != nil {
		e.Replace(e.SpanOf(value), strconv.AppendFloat(nil, number, 'f', -1, 64))
	}
}
