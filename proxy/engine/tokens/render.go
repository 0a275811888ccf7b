package tokens

import (
	"bytes"
	"context"
	"slices"

	"kvca/state/cbr"
)

// askRender asks vLLM's renderer, which takes the request itself and does what the
// engine does: exact by construction. A completions request may have several
// prompts and is answered by a list.
func askRender(ctx context.Context, c *call) (tokenResult, error) {
	var f tokenResult
	body := c.body
	if end := bytes.LastIndexByte(body, '}'); c.media > 0 && end > 0 {
		// The answer then has no tensors. Older engines ignore the member.
		body = slices.Concat(body[:end], []byte(`,"mm_payload":"none"}`))
	}
	err := c.post(ctx, c.endpoint.String()+"/render", body, func(a *answerReader) (err error) {
		if c.endpoint == cbr.Completions {
			f, err = a.readFirstRendered()
		} else {
			f, err = a.readRendered()
		}
		return err
	})
	return needTokens(f, err)
}
