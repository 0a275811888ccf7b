package engine

import (
	"cmp"
	"encoding/json"
)

type responsesRequest struct {
	Model           string          `json:"model"`
	Instructions    string          `json:"instructions"`
	Input           json.RawMessage `json:"input"`
	MaxOutputTokens *int            `json:"max_output_tokens"`
	Temperature     *float64        `json:"temperature"`
	Stream          bool            `json:"stream"`
	Store           *bool           `json:"store"`
	Previous        *string         `json:"previous_response_id"`
	Tools           []tool          `json:"tools"`
	ToolChoice      json.RawMessage `json:"tool_choice"`
	CacheSalt       *string         `json:"cache_salt"`
	RequestID       string          `json:"request_id"` // becomes the response's id
}

// inputItem is one element of a list given as input.
type inputItem struct {
	Type      string          `json:"type"`
	Role      string          `json:"role"`
	Content   json.RawMessage `json:"content"`
	Name      string          `json:"name"`
	Arguments string          `json:"arguments"`
	Output    json.RawMessage `json:"output"`
}

// turns translates the input: a text, or a list of messages, calls and their results.
func (q *responsesRequest) turns() ([]message, error) {
	if len(q.Input) == 0 || string(q.Input) == "null" {
		return nil, missing("input")
	}
	if q.Input[0] == '"' {
		text, err := content(q.Input)
		return []message{{Role: "user", Content: text}}, err
	}
	var items []inputItem
	if err := json.Unmarshal(q.Input, &items); err != nil {
		return nil, decodeError(err)
	}
	var turns []message
	for _, it := range items {
		m, err := it.turn()
		if err != nil {
			return nil, decodeError(err)
		}
		if m.Role != "" {
			turns = append(turns, m)
		}
	}
	return turns, nil
}

func (it inputItem) turn() (message, error) {
	switch it.Type {
	case "function_call":
		return message{Role: "assistant", Calls: []toolCall{{Name: it.Name, Arguments: it.Arguments}}}, nil
	case "function_call_output":
		text, err := content(it.Output)
		return message{Role: "tool", Content: text}, err
	case "", "message":
		text, err := content(it.Content)
		return message{Role: it.Role, Content: text}, err
	}
	return message{}, nil // reasoning and the like: not rendered
}

// history is what the request continues: the turns before it, and its own.
func (c *call) history(q *responsesRequest) ([]message, error) {
	turns, err := q.turns()
	if err != nil || q.Previous == nil {
		return turns, err
	}
	before, ok := c.s.responses.get(*q.Previous)
	if !ok {
		return nil, notFound("response_id", "Response with id '%s' not found.", *q.Previous)
	}
	return append(before.turns[:len(before.turns):len(before.turns)], turns...), nil
}

func (c *call) createResponse() error {
	var q responsesRequest
	if err := c.decode(&q); err != nil {
		return err
	}
	turns, err := c.history(&q)
	if err != nil {
		return err
	}
	w, err := c.responsesWish(&q, turns)
	if err != nil {
		return err
	}
	j := c.s.newJob(0, w)
	reply := responsesReply{c: c, id: cmp.Or(q.RequestID, c.id("resp_")), item: c.id("msg_"), created: c.created(), model: w.model, q: &q, turns: turns, job: j}
	if q.Stream {
		return reply.stream(c.stream())
	}
	if err := c.complete([]*job{j}); err != nil {
		return err
	}
	return c.answer(reply.keep())
}

func (c *call) responsesWish(q *responsesRequest, turns []message) (wish, error) {
	w, err := c.wish(sampling{Model: q.Model, MaxTokens: q.MaxOutputTokens, CacheSalt: q.CacheSalt})
	if err != nil {
		return wish{}, err
	}
	conv := conversation{preamble: preamble(rawTools(q.Tools)...), messages: turns}
	if q.Instructions != "" {
		conv.messages = append([]message{{Role: "system", Content: q.Instructions}}, turns...)
	}
	w.prompt = conv.render(true)
	if w.tool, err = requiredTool(q.Tools, q.ToolChoice); err != nil {
		return wish{}, err
	}
	c.follow(&w, conv.messages, q.Tools)
	return w, c.checkLength(len(w.prompt), w.maxTokens)
}
