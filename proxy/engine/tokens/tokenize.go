package tokens

import "context"

// askTokenize asks /tokenize as vLLM and SGLang have it, with a body of its own.
func askTokenize(ctx context.Context, c *call) (tokenResult, error) {
	body, err := tokenizeBody(c.endpoint, c.body)
	if err != nil {
		return tokenResult{}, err
	}
	return c.postTokenize(ctx, body)
}

// postTokenize sends body to /tokenize and reads the answer's list of tokens.
func (c *call) postTokenize(ctx context.Context, body []byte) (tokenResult, error) {
	var f tokenResult
	err := c.post(ctx, "/tokenize", body, func(a *answerReader) (err error) {
		f, err = a.readTokenList()
		return err
	})
	return needTokens(f, err)
}
