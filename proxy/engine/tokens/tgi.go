package tokens

import (
	"context"
	"fmt"

	"kvca/state/cbr"
)

// askTGI asks text-generation-inference: its tokenizers answer with a list of
// objects, one a token.
func askTGI(ctx context.Context, c *call) (tokenResult, error) {
	var f tokenResult
	if c.endpoint == cbr.Completions {
		_, prompt, special, err := promptOf(c.body)
		if err != nil {
			return tokenResult{}, err
		}
		body := encodeObject([]member{{"inputs", prompt}, {"add_special_tokens", special}})
		err = c.post(ctx, "/tokenize", body, func(a *answerReader) (err error) {
			f.tokens, err = a.idObjects()
			return err
		})
		return needTokens(f, err)
	}
	err := c.post(ctx, "/chat_tokenize", c.body, func(a *answerReader) error {
		return a.member("tokenize_response", func() (err error) {
			f.tokens, err = a.idObjects()
			return err
		})
	})
	return needTokens(f, err)
}

// idObjects reads [{"id":1,...},...].
func (a *answerReader) idObjects() ([]uint32, error) {
	var ids []uint32
	err := a.elements(func(i int) error {
		if i >= a.limit {
			return fmt.Errorf("more than %d token ids for this prompt", a.limit)
		}
		id := -1
		err := a.member("id", func() (err error) {
			id, err = a.readInt()
			return err
		})
		if err == nil && id < 0 {
			err = errIDs
		}
		ids = append(ids, uint32(id))
		return err
	})
	return ids, err
}
