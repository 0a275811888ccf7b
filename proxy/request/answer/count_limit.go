package answer

import (
	"bytes"
	"errors"
	"slices"
	"strconv"
	"strings"

	"kvca/internal/jsonwalk"
	"kvca/proxy/backend/bodyfilter"
)

// maxLimitedBytes bounds the non-streaming response, or the event of a stream, that a CountLimit
// holds.
const maxLimitedBytes = 64 << 20

// leadingSpace is what may come before a JSON value, including a byte order mark.
const leadingSpace = " \t\r\n\ufeff"

var errTooLongToLimit = errors.New("the response is too long to check its counts of cached tokens")

// CountLimit lowers the cached tokens that a response reports to those that the client's own
// prompts explain. Without it, an engine that ignores cache salts tells a tenant how much of a text
// another tenant has sent, exactly to the token.
//
// Say an engine reports 900 of 1,000 tokens as cached, and the client's own prompts explain 100.
// The client gets 100 cached and 900 computed tokens, and 0 for the cost and the prefill time. A
// response whose count is within the limit passes unchanged.
//
// It changes only what the client gets. The Scanner, and so the router and the access log, see the
// engine's own counts.
type CountLimit struct {
	explained func(promptTokens int64) int64
	// These tokens are from the latest events that had them, since a later event may have only some
	// of the counts.
	prompt, limit, shown int64
	hasLowered           bool // all further reports are rewritten too
	held                 []byte
	isNoJSON             bool // the response is audio or another format without counts
}

// NewCountLimit takes a function that returns how many tokens of a prompt may be shown as cached.
func NewCountLimit(explained func(promptTokens int64) int64) *CountLimit {
	return &CountLimit{explained: explained}
}

// Take replaces a.Take. It holds back each event of a stream until its end, and a non-streaming
// response until it is complete. One that is longer than 64 MiB breaks the response. The result may
// have a different length than the engine's bytes.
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
		if a.dataGoesOn { // the event's JSON continues in a further line
			taken := int(a.scanned-a.dataStart) - a.withheldBytes()
			ready = min(ready, max(len(l.held)+len(piece)-taken, 0))
		}
	}
	if len(l.held) > 0 || ready < len(piece) {
		l.held = append(l.held, piece...)
		piece, l.held = l.held[:ready], l.held[ready:]
	}
	return l.lower(piece, &a.Scanner)
}

// lower returns whole events of a stream, or a complete response, with lowered counts.
func (l *CountLimit) lower(text []byte, w *Scanner) []byte {
	mayHaveCount := bytes.Contains(text, []byte("cache")) || l.hasLowered && bytes.Contains(text, []byte("usage"))
	if !mayHaveCount {
		return text
	}
	e := countEditor{CountLimit: l, Draft: bodyfilter.Draft{Text: bodyfilter.Text{Data: text}}}
	if w.Events {
		e.visitEvents(w)
	} else {
		e.visit(bytes.TrimLeft(text, leadingSpace), false)
	}
	e.Data = text
	e.Write()
	return e.Data
}

// countEditor collects the edits of one text.
type countEditor struct {
	*CountLimit
	bodyfilter.Draft
}

// anyValue makes a walker find only the end of a JSON value.
var anyValue = new(shape)

// visitEvents visits the JSON of each event, which ends where the Scanner ends it. That JSON may
// span several data lines, so the editor reads a copy of the text in which everything but the data
// is white space. All values keep their offsets.
func (e *countEditor) visitEvents(w *Scanner) {
	text := e.Data
	e.Data = bytes.Repeat([]byte(" "), len(text))
	var walker jsonwalk.Walker
	walker.Reset(anyValue)
	endsAtCR := w.endsLinesAtCR(text)
	for start, end := 0, 0; end < len(text); {
		line, length := firstLine(text[end:], endsAtCR)
		data, isData := w.dataOf(bytes.TrimLeft(line, leadingSpace))
		// A server may declare events, and send plain JSON.
		if isData || bytes.HasPrefix(data, []byte("{")) {
			copy(e.Data[end+len(line)-len(data):], data)
			walker.Feed(data, func(jsonwalk.Value) {})
		}
		end += length
		if len(line) == 0 || w.endsEvent(&walker) {
			e.visit(bytes.TrimLeft(e.Data[start:end], leadingSpace), false)
			walker.Reset(anyValue)
			start = end
		}
	}
}

// A report is an object in which an engine gives its own counts. Other parts of a response may
// repeat what the client has sent.
var (
	// reportFields are the fields whose value is a report.
	reportFields = []string{"usage", "timings", "prompt_progress", "meta_info"}
	// reportHolders are the fields that contain further reports.
	reportHolders = []string{"choices", "message", "response", "__verbose"}
	// inlineCounts make the object that has them a report. Ollama has its counts next to the
	// message.
	inlineCounts = []string{"prompt_eval_cached_count", "cached_tokens"}
)

// visit lowers the counts of all reports in a JSON value.
func (e *countEditor) visit(value []byte, isReport bool) {
	eachField(value, func(name string, inner []byte) {
		switch {
		case name == "", slices.Contains(reportHolders, name):
			e.visit(inner, false)
		case slices.Contains(reportFields, name):
			e.visit(inner, true)
		case slices.Contains(inlineCounts, name):
			isReport = true
		}
	})
	if !isReport {
		return
	}
	counts := readCacheCounts(value)
	if counts.prompt > 0 {
		e.prompt = counts.prompt
		e.limit = e.explained(counts.prompt)
	}
	if counts.cached >= 0 {
		e.shown = min(counts.cached, e.limit)
		e.hasLowered = e.hasLowered || counts.cached > e.limit
	}
	if e.hasLowered {
		e.rewrite(value)
	}
}

// progressStep is the precision of llama.cpp's progress in a rewritten report. The exact progress
// begins at the cached tokens.
const progressStep = 1024

// rewrite makes a report show only the cached tokens that the client may know of. Any number of an
// unknown meaning becomes 0, since a cost, a time or a part of the prompt would reveal the real
// count. The fields stay, because typed clients require some of them.
func (e *countEditor) rewrite(report []byte) {
	eachNumber(report, false, func(n reportNumber) {
		var shown int64
		switch {
		case isCachedCount(n.name):
			shown = min(n.value, e.shown)
		case n.isNested:
		case slices.Contains(promptCounts, n.name), slices.Contains(unrelatedNumbers, n.name),
			n.value == e.prompt && (n.name == "input_tokens" || n.name == "processed"):
			return
		case slices.Contains(computedCounts, n.name):
			shown = e.prompt - e.shown
		case n.name == "processed":
			shown = max(e.shown, n.value/progressStep*progressStep)
		}
		e.Replace(e.SpanOf(n.text), strconv.AppendInt(nil, shown, 10))
	})
}

// The numbers of a report, by their meaning.
var (
	// promptCounts count the whole prompt.
	promptCounts = []string{"prompt_tokens", "prompt_eval_count", "total"}
	// computedCounts count the tokens that were not cached. input_tokens does so only in
	// Anthropic's API.
	computedCounts = []string{"input_tokens", "prompt_n", "prompt_cache_miss_tokens"}
	// unrelatedNumbers are the same with and without a cache hit.
	unrelatedNumbers = []string{"total_tokens", "eval_count", "eval_duration", "index", "created"}
	// outputWords are in the names of the fields that describe the output, which a cache hit does
	// not change either.
	outputWords = []string{"completion", "output", "predict", "reasoning", "draft", "logprob", "finish"}
)

// isCachedCount reports whether a number counts the tokens that were read from a cache. Each vendor
// has its own name for that, such as cached_tokens, num_cached_tokens, cache_read_input_tokens,
// prompt_cache_hit_tokens or cache_n.
func isCachedCount(name string) bool {
	return strings.Contains(name, "cache") && !containsAny(name, "miss", "uncached", "writ", "creat")
}

func containsAny(name string, words ...string) bool {
	return slices.ContainsFunc(words, func(word string) bool { return strings.Contains(name, word) })
}

// cacheCounts is what a report says about a cache hit, in tokens.
type cacheCounts struct {
	cached int64 // -1 if the report does not say
	prompt int64 // 0 if it does not say
}

func readCacheCounts(report []byte) cacheCounts {
	c := cacheCounts{cached: -1}
	var written int64
	computed, hasOpenAICount := int64(-1), false
	eachNumber(report, false, func(n reportNumber) {
		switch {
		case isCachedCount(n.name):
			c.cached = max(c.cached, n.value)
			hasOpenAICount = hasOpenAICount || n.name == "cached_tokens"
		case n.isNested:
		case slices.Contains(promptCounts, n.name):
			c.prompt = n.value
		case n.name == "cache_creation_input_tokens":
			written = n.value
		case slices.Contains(computedCounts, n.name):
			computed = max(computed, n.value)
		}
	})
	switch {
	case c.prompt > 0, c.cached < 0, computed < 0:
	case hasOpenAICount && computed >= c.cached: // input_tokens is the whole prompt
		c.prompt = computed
	default:
		c.prompt = c.cached + computed + written
	}
	return c
}

// reportNumber is a field of a report whose value is a number.
type reportNumber struct {
	name     string
	text     []byte // a part of the editor's text
	value    int64
	isNested bool // it is in an object below the report
}

// eachNumber visits the numbers of a report at any depth. It skips what describes the output,
// further reports, and the numbers in a list, which are token IDs or vectors.
func eachNumber(value []byte, isNested bool, visit func(reportNumber)) {
	eachField(value, func(name string, inner []byte) {
		switch {
		case containsAny(name, outputWords...), slices.Contains(reportHolders, name), slices.Contains(reportFields, name):
		case inner[0] == '{', inner[0] == '[':
			eachNumber(inner, true, visit)
		case name != "" && inner[0] != '"':
			if n, err := strconv.ParseFloat(string(inner), 64); err == nil {
				visit(reportNumber{name: name, text: inner, value: int64(n), isNested: isNested})
			}
		}
	})
}

// eachField visits the fields of an object, or the elements of a list under an empty name. Other
// values have none.
func eachField(value []byte, visit func(name string, inner []byte)) {
	switch {
	case len(value) == 0:
	case value[0] == '{':
		// The client gets a malformed rest as it is.
		_ = bodyfilter.Text{Data: value}.EachMember(visit)
	case value[0] == '[':
		bodyfilter.EachElement(value, func(element []byte) bool {
			visit("", element)
			return true
		})
	}
}
