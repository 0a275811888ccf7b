package recording

import "slices"

// The fields of a request in a table or in JSON lines. A table must have those before the model.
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

// spellings are the names of one field, the preferred one first. Tables may write them in any case, and with any
// punctuation. A header with two of exclusive is refused as ambiguous; further ones count only without those.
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
