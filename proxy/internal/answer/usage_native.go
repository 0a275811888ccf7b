package answer

import (
	"bytes"
	"strconv"
	"time"
)

// nativeField is a number that engines report outside a usage object.
type nativeField int

const (
	promptField nativeField = iota
	outputField
	cachedField
	computedField
	prefillMillisField
	prefillNanosField
	nativeFields
)

// nativeKeys are their names in SGLang, Ollama and llama.cpp.
var nativeKeys = [nativeFields][]string{
	promptField:        {`"prompt_tokens"`, `"prompt_eval_count"`, `"tokens_evaluated"`},
	cachedField:        {`"cached_tokens"`, `"cache_n"`, `"prompt_eval_cached_count"`},
	outputField:        {`"completion_tokens"`, `"eval_count"`, `"tokens_predicted"`, `"predicted_n"`},
	computedField:      {`"prompt_n"`},
	prefillMillisField: {`"prompt_ms"`},
	prefillNanosField:  {`"prompt_eval_duration"`},
}

const (
	// maxNativeMember is the most bytes of such a name with its number.
	maxNativeMember = 64
	// maxNativeValue is more tokens than any prompt has, and more nanoseconds than a prefill takes.
	maxNativeValue = 1e12
)

// nativeNumbers are those of one answer.
type nativeNumbers struct {
	values [nativeFields]float64
	seen   [nativeFields]bool
}

// nativeUsage collects these numbers, wherever they stand in an answer. The last of each counts.
type nativeUsage struct {
	nativeNumbers
	batch batchUsage
	edge  []byte // the end of what was fed, in which a member may have begun
}

// feed takes the next piece of a JSON text. It is not kept.
func (n *nativeUsage) feed(b []byte) {
	n.edge = append(n.edge, b[:min(len(b), maxNativeMember)]...)
	n.read(n.edge)
	if len(b) > maxNativeMember {
		n.read(b)
	} else {
		b = n.edge
	}
	n.edge = append(n.edge[:0], b[max(len(b)-maxNativeMember, 0):]...)
}

// read takes the members that end within b.
func (n *nativeNumbers) read(b []byte) { n.readFields(b, 0, nativeFields-1) }

// readFields is read for the fields from first to last.
func (n *nativeNumbers) readFields(b []byte, first, last nativeField) {
	for field := first; field <= last; field++ {
		for _, key := range nativeKeys[field] {
			if value, ok := lastNumber(b, key); ok {
				n.values[field] = value
				n.seen[field] = true
				break
			}
		}
	}
}

// readTimings takes llama.cpp's timings, which it adds to the answers of OpenAI's API, and reports whether b has any.
func (n *nativeUsage) readTimings(b []byte) bool {
	_, timings, found := bytes.Cut(b, []byte(`gs":{"cache_n"`)) // from a rare byte on
	if found {
		n.read(b[len(b)-len(timings)-len(`"cache_n"`):])
	}
	return found
}

// lastNumber returns the last number behind a quoted name. One that b cuts off does not count.
func lastNumber(b []byte, key string) (value float64, ok bool) {
	for {
		_, rest, found := bytes.Cut(b, []byte(key))
		if !found {
			return value, ok
		}
		rest = bytes.TrimLeft(rest, ": \t\r\n")
		b = bytes.TrimLeft(rest, "0123456789.")
		number, err := strconv.ParseFloat(string(rest[:len(rest)-len(b)]), 64)
		if err == nil && len(b) > 0 && number < maxNativeValue {
			value, ok = number, true
		}
	}
}

// count returns a field's value, -1 if the answer had none.
func (n *nativeUsage) count(field nativeField) int64 {
	if !n.seen[field] {
		return -1
	}
	return int64(n.values[field])
}

// current returns the counts of the answer that is being read; the prompt is 0 where there was none.
func (n *nativeUsage) current() Usage {
	prompt := n.count(promptField)
	if prompt < 0 && n.seen[computedField] {
		prompt = n.count(computedField) + max(n.count(cachedField), 0)
	}
	prompt = max(prompt, 0)
	return Usage{Prompt: prompt, Cached: min(n.count(cachedField), prompt), Completion: max(n.count(outputField), 0)}
}

// prefill returns the prompt tokens that the engine computed, or -1, and its time for that, or 0.
func (n *nativeUsage) prefill() (computed int64, took time.Duration) {
	return n.count(computedField), time.Duration(n.values[prefillMillisField]*float64(time.Millisecond) + n.values[prefillNanosField])
}
