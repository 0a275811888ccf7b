package tokens

import (
	"bytes"
	"context"

	"kvca/state/cbr"
)

// askLlamaCPP asks llama.cpp's server: the text of a chat first, by the request
// itself, and then its tokens, with special tokens as the server itself has them.
func askLlamaCPP(ctx context.Context, c *call) (tokenResult, error) {
	text, err := c.llamaText(ctx)
	if err != nil {
		return tokenResult{}, err
	}
	yes := []byte("true")
	return c.postTokenize(ctx, encodeObject([]member{{"content", text}, {"add_special", yes}, {"parse_special", yes}}))
}

// llamaText is the prompt's text as a JSON string.
func (c *call) llamaText(ctx context.Context) (text []byte, err error) {
	if c.endpoint == cbr.Completions {
		_, text, _, err = promptOf(c.body)
		return text, err
	}
	err = c.post(ctx, "/apply-template", c.body, func(a *answerReader) error {
		return a.member("prompt", func() error {
			raw, err := a.d.ReadValue()
			text = bytes.Clone(raw)
			return err
		})
	})
	if err == nil && kindOf(text) != '"' {
		err = errNoTokens
	}
	return text, err
}
