package feedback

import (
	"time"

	"kvca/proxy/request/intake"
	"kvca/proxy/status/observe"
)

// usualTimes returns how long the tokens of a finished request take at the pace that its model had
// when it was sent.
func usualTimes(r *intake.Record) observe.UsualTimes {
	output := time.Duration(max(r.OutputTokens, 0)) * r.Pace.Output / time.Duration(max(r.Choices, 1))
	u := observe.UsualTimes{Writing: output}
	if r.PromptTokens > 0 {
		u.Prefill = time.Duration(max(r.PromptTokens-max(r.CachedTokens, 0), 1)) * r.Pace.Prompt
	}
	if r.Streamed && r.Later.Tokens > 0 {
		u.Writing = min(time.Duration(r.Later.Tokens)*r.Pace.Output, output)
		u.Hidden = max(output-u.Writing-r.Pace.Output, 0) // the first token comes with the prefill
	}
	return u
}
