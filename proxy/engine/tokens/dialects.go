package tokens

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"kvca/state/cbr"
)

// dialect asks an engine for the tokens of a call's request.
type dialect func(ctx context.Context, c *call) (tokenResult, error)

// dialects are the methods that ask engines.
var dialects = [allMethods]dialect{
	methodRender:   askRender,
	methodTokenize: askTokenize,
	methodLlamaCPP: askLlamaCPP,
	methodTGI:      askTGI,

	methodRenderMessages:  askRender,
	methodRenderResponses: askRender,
}

// askRender asks vLLM's renderer, which takes the request itself and does what the
// engine does: exact by construction. A completions request may have several
// prompts and is answered by a list.
func askRender(ctx context.Context, c *call) (tokenResult, error) {
	body := c.body
	if end := bytes.LastIndexByte(body, '}'); c.media > 0 && end > 0 {
		// The answer then has no tensors. Older engines ignore the member.
		body = slices.Concat(body[:end], []byte(`,"mm_payload":"none"}`))
	}
	read := (*answerReader).readRendered
	if c.endpoint == cbr.Completions {
		read = (*answerReader).readFirstRendered
	}
	return c.fetchTokens(ctx, c.endpoint.String()+"/render", body, read)
}

// askTokenize asks /tokenize as vLLM and SGLang have it, with a body of its own.
func askTokenize(ctx context.Context, c *call) (tokenResult, error) {
	body, err := tokenizeBody(c.endpoint, c.body)
	if err != nil {
		return tokenResult{}, err
	}
	return c.fetchTokens(ctx, "/tokenize", body, (*answerReader).readTokenList)
}

// askLlamaCPP asks llama.cpp's server: the text of a chat first, by the request
// itself, and then its tokens, with special tokens as the server itself has them.
func askLlamaCPP(ctx context.Context, c *call) (tokenResult, error) {
	text, err := c.llamaText(ctx)
	if err != nil {
		return tokenResult{}, err
	}
	yes := []byte("true")
	body := encodeObject([]member{{"content", text}, {"add_special", yes}, {"parse_special", yes}})
	return c.fetchTokens(ctx, "/tokenize", body, (*answerReader).readTokenList)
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

// askTGI asks text-generation-inference: its tokenizers answer with a list of
// objects, one a token.
func askTGI(ctx context.Context, c *call) (tokenResult, error) {
	if c.endpoint == cbr.Completions {
		_, prompt, special, err := promptOf(c.body)
		if err != nil {
			return tokenResult{}, err
		}
		body := encodeObject([]member{{"inputs", prompt}, {"add_special_tokens", special}})
		return c.fetchTokens(ctx, "/tokenize", body, (*answerReader).idObjects)
	}
	return c.fetchTokens(ctx, "/chat_tokenize", c.body, func(a *answerReader) (f tokenResult, err error) {
		err = a.member("tokenize_response", func() (err error) {
			f, err = a.idObjects()
			return err
		})
		return f, err
	})
}

// idObjects reads [{"id":1,...},...].
func (a *answerReader) idObjects() (tokenResult, error) {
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
	return tokenResult{tokens: ids}, err
}
