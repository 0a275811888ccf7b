package intake

import (
	"bytes"
	"encoding/json"
	"slices"

	"kvca/proxy/bodyfilter"
)

// usageMember asks an engine for a stream's usage. It goes before the brace that ends a body.
var usageMember = []byte(`,"stream_options":{"include_usage":true}`)

// maxStreamOptions bounds a client's own stream_options that are rewritten, in bytes.
const maxStreamOptions = 1 << 10

// bodyEdit is one change of a body. The zero value is no change.
type bodyEdit struct {
	span     [2]int // of the gateway's text
	replaced []byte // the client's text in that place
}

// AskForUsage sets stream_options.include_usage in a body that has been parsed, and reports whether it could. hasOptions
// says that the body has stream_options. The body is changed in its own buffer, unless that is full, or wasSent says
// that an attempt may still read it.
func (u *Body) AskForUsage(hasOptions, wasSent bool) bool {
	if u.usage.span[1] > 0 {
		return true
	}
	end := bytes.LastIndexByte(u.Data, '}')
	span, text := [2]int{end, end}, usageMember
	if hasOptions {
		span, text = rewriteStreamOptions(u.Data)
	}
	if text == nil {
		return false
	}
	edit := bodyEdit{span: [2]int{span[0], span[0] + len(text)}, replaced: bytes.Clone(u.Data[span[0]:span[1]])}
	if wasSent {
		u.buf = nil // it must not return to the pool
	}
	if !wasSent && len(u.Data)-len(edit.replaced)+len(text) <= cap(u.Data) {
		u.Data = slices.Replace(u.Data, span[0], span[1], text...)
	} else if u.splice(span, text) != nil {
		return false
	}
	u.usage = edit
	return true
}

// RestoreStreamOptions undoes AskForUsage, for an engine that may not take it. The error is a 503.
func (u *Body) RestoreStreamOptions() error {
	if u.usage.span[1] == 0 {
		return nil
	}
	u.buf = nil // an attempt may still read it
	if err := u.splice(u.usage.span, u.usage.replaced); err != nil {
		return err
	}
	u.usage = bodyEdit{}
	return nil
}

// rewriteStreamOptions returns the place of a body's stream_options, and their text with include_usage. The text is nil
// if they are odd, which the engine has to judge, or if include_usage would switch on counts in every event.
func rewriteStreamOptions(body []byte) (span [2]int, text []byte) {
	values, _ := bodyfilter.Find(body, "stream_options") // the body has been parsed
	var options map[string]json.RawMessage
	if len(values) != 1 || len(values[0]) > maxStreamOptions || json.Unmarshal(values[0], &options) != nil {
		return span, nil
	}
	if !isOff(options["include_usage"]) || !isOff(options["continuous_usage_stats"]) {
		return span, nil
	}
	if options == nil {
		options = make(map[string]json.RawMessage)
	}
	options["include_usage"] = json.RawMessage("true")
	text, _ = json.Marshal(options)     // it was JSON before
	start := cap(body) - cap(values[0]) // the value is a part of the body
	return [2]int{start, start + len(values[0])}, text
}

func isOff(value json.RawMessage) bool {
	return value == nil || string(value) == "false" || string(value) == "null"
}
