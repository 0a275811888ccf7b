package cbr

import "strconv"

// maxCount is more tokens or choices than any engine writes. A greater count means no limit.
const maxCount = 1 << 30

// describeOutput reads a top-level member if it says how much the engine is to write.
func (e *Encoder) describeOutput(req *Request, name, value []byte) {
	switch string(name) {
	case "max_tokens", "max_completion_tokens", "max_output_tokens", "n_predict":
		req.limitOutput(value)
	case "options":
		req.limitOutput(field(value, "num_predict"))
	case "parameters", "sampling_params":
		req.limitOutput(field(value, "max_new_tokens"))
		req.limitOutput(field(value, "max_tokens"))
		req.multiplyChoices(countOf(field(value, "n")))
	case "n":
		req.multiplyChoices(countOf(value))
	case "prompt":
		req.multiplyChoices(e.prompts)
		if e.prompts > 1 {
			req.Prompts = e.prompts
		}
	case "input", "documents", "text_2":
		if e.endpoint == Other && value[0] == tagArray && value[1] != tagNumber { // numbers are the tokens of one text
			req.Inputs = countElements(value)
		}
	case "messages":
		if value[0] == tagArray && value[1] == tagArray { // a batch of conversations
			req.multiplyChoices(countElements(value))
		}
	}
}

// limitOutput takes an encoded limit. Engines differ in which of several counts, so the greatest does.
func (r *Request) limitOutput(value []byte) {
	r.MaxOutputTokens = max(r.MaxOutputTokens, countOf(value))
}

func (r *Request) multiplyChoices(factor int64) {
	if factor > 1 {
		r.Choices = min(max(r.Choices, 1)*factor, maxCount)
	}
}

// countOf returns an encoded number from 1 to maxCount, rounded down, and 0 for any other value.
func countOf(value []byte) int64 {
	const longest = 32 // bytes; the conversion to a string then allocates nothing
	if len(value) == 0 || len(value) > longest || value[0] != tagNumber {
		return 0
	}
	n, err := strconv.ParseFloat(string(value[1:len(value)-1]), 64)
	if err != nil || n < 1 || n > maxCount {
		return 0
	}
	return int64(n)
}

// countElements returns the length of an encoded array.
func countElements(array []byte) (n int64) {
	for rest := array[1:]; rest[0] != tagEnd; rest = rest[valueLen(rest):] {
		n++
	}
	return n
}
