package finding

import (
	"fmt"

	"kvca/proxy/backend/dialect"
	stats "kvca/proxy/status/backendstats"
)

// cutPrompts reports even a single truncation, since nothing else reports it to the client or the
// operator.
func cutPrompts(backends []Backend) (found []Finding) {
	for _, b := range backends {
		cut := b.Minute[stats.CutPrompts]
		if cut == 0 {
			continue
		}
		found = append(found, Finding{
			Kind: CutPrompts, Backend: b.ID,
			Problem: fmt.Sprintf("%s truncated %d of %d prompts in the last minute, because they were longer than its context.", b.ID, cut, max(b.Minute[stats.Answers], cut)),
			Cost:    "The model responded without a part of the prompt, such as the oldest messages. Clients get an error only if the token usage proves the truncation and their API forbids it.",
			Advice:  dialect.Named(b.Engine).ContextAdvice,
		})
	}
	return found
}
