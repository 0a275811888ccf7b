package recording

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// object is a JSON object whose fields are decoded on demand. A method that takes several names
// uses the first one that is present, and treats null as absent.
type object map[string]json.RawMessage

func (o object) find(names ...string) (name string, value json.RawMessage) {
	for _, name := range names {
		if value := o[name]; value != nil && string(value) != "null" {
			return name, value
		}
	}
	return "", nil
}

func (o object) has(names ...string) bool {
	_, value := o.find(names...)
	return value != nil
}

// text returns a string's content, or any other value as it is written; "" if there is none.
func (o object) text(names ...string) string {
	_, value := o.find(names...)
	var s string
	if len(value) > 0 && value[0] == '"' && json.Unmarshal(value, &s) == nil {
		return s
	}
	return string(value)
}

// child returns a field that is an object, or a string that contains an object's JSON. It returns
// nil for any other value.
func (o object) child(names ...string) (child object) {
	if json.Unmarshal([]byte(o.text(names...)), &child) != nil {
		return nil
	}
	return child
}

// tokens returns a count of tokens, -1 if there is none.
func (o object) tokens(names ...string) (int, error) {
	name, value := o.find(names...)
	if value == nil {
		return -1, nil
	}
	return parseTokens(name, o.text(name))
}

// groupedDigits matches an integer with thousands separators. Such a number is ambiguous: 1.000
// might also mean one.
var groupedDigits = regexp.MustCompile(`^[1-9]\d{0,2}([,.' \x{a0}\x{202f}]\d{3})+$`)

// errGroupedDigits rejects the whole file, because skipping such lines would drop exactly the
// largest requests.
var errGroupedDigits = errors.New("want digits without a separator of thousands")

// parseTokens reads a count of tokens. name is for the error.
func parseTokens(name, value string) (int, error) {
	value = strings.TrimSpace(value)
	n, err := strconv.Atoi(value)
	if err == nil && n >= 0 && n <= maxTokens {
		return n, nil
	}
	if groupedDigits.MatchString(value) {
		return 0, fmt.Errorf("%s is %q: %w", name, value, errGroupedDigits)
	}
	f, err := strconv.ParseFloat(strings.Replace(value, ",", ".", 1), 64)
	if err != nil || f != math.Trunc(f) || f < 0 || f > maxTokens {
		return 0, fmt.Errorf("%s is %.40q: want a whole number from 0 to %d", name, value, maxTokens)
	}
	return int(f), nil
}

// These are the fields of a request in a table or in JSON lines. Those before modelColumn are
// required in a table.
const (
	timeColumn = iota
	inputColumn
	outputColumn
	modelColumn
	sessionColumn
	elapsedColumn
	idColumn
	firstTokenColumn
	endColumn
	cachedColumn
	streamColumn
	columnCount
)

// spellings are the accepted names of one field, the preferred one first. Tables may write them in
// any case, and with any punctuation. A header with two names from exclusive is rejected as
// ambiguous. The names in further are used only if none from exclusive is present.
type spellings struct{ exclusive, further []string }

// fieldSpellings has the names of LiteLLM, Azure, BurstGPT and Vidur, and some common ones.
var fieldSpellings = [columnCount]spellings{
	timeColumn: {
		[]string{"startTime", "start_time", "timestamp", "@timestamp", "time", "timestamp_ms", "timestamp_s"},
		[]string{"arrived_at", "ts", "created_at"},
	},
	inputColumn: {
		[]string{"prompt_tokens", "input_tokens", "input_length", "ContextTokens", "Request tokens"},
		[]string{"num_prefill_tokens"},
	},
	outputColumn: {
		[]string{"completion_tokens", "output_tokens", "output_length", "GeneratedTokens", "Response tokens"},
		[]string{"num_decode_tokens"},
	},
	modelColumn:      {exclusive: []string{"model"}},
	sessionColumn:    {exclusive: []string{"session_id"}},
	elapsedColumn:    {exclusive: []string{"Elapsed time"}},
	idColumn:         {further: []string{"request_id"}},
	firstTokenColumn: {further: []string{"completionStartTime", "completion_start_time"}},
	endColumn:        {further: []string{"endTime", "end_time"}},
	cachedColumn:     {further: []string{"cached_tokens"}},
	streamColumn:     {further: []string{"stream"}},
}

// fieldNames has all names of each field.
var fieldNames = func() (names [columnCount][]string) {
	for field, s := range fieldSpellings {
		names[field] = slices.Concat(s.exclusive, s.further)
	}
	return names
}()
