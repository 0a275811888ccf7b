package engine

import (
	"encoding/json"
	"strconv"
)

// tokenizeRequest has a prompt or a chat.
type tokenizeRequest struct {
	chatRequest
	Prompt              json.RawMessage `json:"prompt"`
	AddGenerationPrompt *bool           `json:"add_generation_prompt"`
	ReturnTokenStrs     bool            `json:"return_token_strs"`
}

func (q *tokenizeRequest) tokens() (tokens, error) {
	if q.Messages == nil {
		list, err := prompts(q.Prompt, "prompt")
		if err != nil {
			return nil, err
		}
		return list[0].ids, nil
	}
	conv, err := q.conversation()
	if err != nil {
		return nil, err
	}
	return conv.render(q.AddGenerationPrompt == nil || *q.AddGenerationPrompt), nil
}

func (c *call) tokenize() error {
	var q tokenizeRequest
	if err := c.decode(&q); err != nil {
		return err
	}
	if _, err := c.model(q.Model); err != nil {
		return err
	}
	ids, err := q.tokens()
	if err != nil {
		return err
	}
	var words []string
	if q.ReturnTokenStrs {
		for _, id := range ids {
			words = append(words, tokens{id}.text())
		}
	}
	return c.answer(struct {
		Count       int      `json:"count"`
		MaxModelLen int      `json:"max_model_len"`
		Tokens      tokens   `json:"tokens"`
		TokenStrs   []string `json:"token_strs"`
	}{len(ids), c.s.cfg.MaxModelLen, ids, words})
}

// detokenize is exact for ids that came from text; others turn into whatever their bytes are.
func (c *call) detokenize() error {
	var q struct {
		Model  string  `json:"model"`
		Tokens *tokens `json:"tokens"`
	}
	if err := c.decode(&q); err != nil {
		return err
	}
	if _, err := c.model(q.Model); err != nil {
		return err
	}
	if q.Tokens == nil {
		return missing("tokens")
	}
	return c.answer(map[string]string{"prompt": q.Tokens.text()})
}

// preview is the response of vLLM's render endpoints: the prompt as the engine would receive it.
// Only the fields that matter to a cache are filled in.
type preview struct {
	RequestID  string          `json:"request_id"`
	TokenIDs   tokens          `json:"token_ids"`
	Offsets    *struct{}       `json:"token_offsets"`
	Features   *struct{}       `json:"features"`
	Parts      *struct{}       `json:"content_parts"`
	Sampling   previewSampling `json:"sampling_params"`
	Model      string          `json:"model"`
	OutputMode string          `json:"output_mode"`
	Stream     bool            `json:"stream"`
	StreamOpts *streamOptions  `json:"stream_options"`
	CacheSalt  *string         `json:"cache_salt"`
	Priority   int             `json:"priority"`
	KVTransfer *struct{}       `json:"kv_transfer_params"`
	ECTransfer *struct{}       `json:"ec_transfer_params"`
	Reasoning  *struct{}       `json:"reasoning_ended"`
	Parser     *struct{}       `json:"reasoning_parser_kwargs"`
	ReturnIDs  *struct{}       `json:"return_token_ids"`
}

type previewSampling struct {
	Temperature float64 `json:"temperature"`
	TopP        float64 `json:"top_p"`
	MaxTokens   int     `json:"max_tokens"`
	SkipCache   bool    `json:"skip_reading_prefix_cache"`
}

func (c *call) preview(id string, w generationRequest, q sampling) preview {
	p := preview{
		RequestID: id, TokenIDs: w.prompt, Model: w.model, OutputMode: "tokens", Stream: q.Stream, StreamOpts: q.StreamOptions,
		CacheSalt: q.CacheSalt, Sampling: previewSampling{1, 1, w.maxTokens, w.anew},
	}
	if w.maxTokens == 0 {
		p.Sampling.MaxTokens = c.s.cfg.MaxModelLen - len(w.prompt)
	}
	if q.Temperature != nil {
		p.Sampling.Temperature = *q.Temperature
	}
	if q.TopP != nil {
		p.Sampling.TopP = *q.TopP
	}
	return p
}

// previewChat renders a chat and does not run it.
func (c *call) previewChat() error {
	var q chatRequest
	if err := c.decode(&q); err != nil {
		return err
	}
	if q.Messages == nil {
		return missing("messages")
	}
	w, err := c.chatGeneration(&q)
	if err != nil {
		return err
	}
	return c.whole(c.preview(c.id("chatcmpl-"), w, q.sampling))
}

// previewCompletions renders the prompts of a completion. The response is a list even for a single
// prompt.
func (c *call) previewCompletions() error {
	var q completionRequest
	if err := c.decode(&q); err != nil {
		return err
	}
	generationRequests, err := c.completionGenerations(&q)
	if err != nil {
		return err
	}
	list, id := make([]preview, len(generationRequests)), c.id("cmpl-")
	for i, w := range generationRequests {
		name := id
		if len(generationRequests) > 1 {
			name += "-" + strconv.Itoa(i)
		}
		list[i] = c.preview(name, w, q.sampling)
	}
	return c.whole(list)
}

// previewMessages renders a request of Anthropic's API.
func (c *call) previewMessages() error {
	var q messagesRequest
	if err := c.decode(&q); err != nil {
		return err
	}
	w, err := c.messagesGeneration(&q)
	if err != nil {
		return err
	}
	return c.whole(c.preview(c.id("chatcmpl-"), w, sampling{Stream: q.Stream, CacheSalt: &q.CacheSalt}))
}

// previewResponse renders a request of the Responses API. The renderer does not know stored
// responses.
func (c *call) previewResponse() error {
	var q responsesRequest
	if err := c.decode(&q); err != nil {
		return err
	}
	if q.Previous != nil {
		return badRequest("previous_response_id", "the render endpoint does not take previous_response_id")
	}
	turns, err := q.turns()
	if err != nil {
		return err
	}
	w, err := c.responsesGeneration(&q, turns)
	if err != nil {
		return err
	}
	return c.whole(c.preview(c.id("resp_"), w, sampling{Stream: q.Stream, CacheSalt: q.CacheSalt}))
}

// whole sends v as a non-streaming response, unless an injected fault truncates it.
func (c *call) whole(v any) error {
	if err := c.breakUnstreamed(); err != nil {
		return err
	}
	return c.answer(v)
}

// promptIDs returns the prompt's token IDs as JSON for the first chunk of a stream that requests
// them, and null otherwise.
func (j *job) promptIDs(wanted bool) string {
	if !wanted || j.greeted {
		return "null"
	}
	return encode(j.prompt)
}

// freshIDs returns, as JSON, the token IDs generated since the last chunk.
func (j *job) freshIDs(wanted bool) string {
	if !wanted {
		return "null"
	}
	ids := j.answer.appendBody(nil)
	from := j.told
	j.told = min(j.produced, len(ids))
	return encode(ids[from:j.told])
}
