package engine

import (
	"encoding/json"
)

// messagesRequest is a request of Anthropic's Messages API.
type messagesRequest struct {
	Model       string             `json:"model"`
	System      json.RawMessage    `json:"system"`
	Messages    []anthropicMessage `json:"messages"`
	MaxTokens   *int               `json:"max_tokens"`
	Temperature *float64           `json:"temperature"`
	Stream      bool               `json:"stream"`
	Tools       []tool             `json:"tools"`
	ToolChoice  *anthropicChoice   `json:"tool_choice"`
	CacheSalt   string             `json:"cache_salt"`
}

type anthropicMessage struct {
	Role    string          `json:"role"`
	Content json.RawMessage `json:"content"`
}

type anthropicChoice struct {
	Type string `json:"type"`
	Name string `json:"name"`
}

type anthropicBlock struct {
	Type    string          `json:"type"`
	Text    string          `json:"text"`
	Name    string          `json:"name"`
	Input   json.RawMessage `json:"input"`
	Content json.RawMessage `json:"content"`
}

func (q *messagesRequest) conversation() (conversation, error) {
	conv := conversation{preamble: preamble(rawTools(q.Tools)...)}
	system, err := content(q.System)
	if err != nil {
		return conv, decodeError(err)
	}
	if system != "" {
		conv.messages = append(conv.messages, message{Role: "system", Content: system})
	}
	for _, m := range q.Messages {
		turns, err := m.turns()
		if err != nil {
			return conv, decodeError(err)
		}
		conv.messages = append(conv.messages, turns...)
	}
	return conv, nil
}

// turns splits a message into turns, because a chat template renders each tool result as a separate
// turn.
func (m anthropicMessage) turns() ([]message, error) {
	if len(m.Content) == 0 || m.Content[0] != '[' {
		text, err := content(m.Content)
		return []message{{Role: m.Role, Content: text}}, err
	}
	var blocks []json.RawMessage
	if err := json.Unmarshal(m.Content, &blocks); err != nil {
		return nil, err
	}
	var turns []message
	own := message{Role: m.Role}
	for _, raw := range blocks {
		var b anthropicBlock
		if err := json.Unmarshal(raw, &b); err != nil {
			return nil, err
		}
		switch b.Type {
		case "text":
			own.Content += b.Text
		case "tool_use":
			own.Calls = append(own.Calls, toolCall{Name: b.Name, Arguments: compact(b.Input)})
		case "tool_result":
			text, err := content(b.Content)
			if err != nil {
				return nil, err
			}
			turns = append(turns, message{Role: "tool", Content: text})
		case "thinking", "redacted_thinking":
		default:
			own.Content += compact(raw)
		}
	}
	if own.Content != "" || own.Calls != nil || len(turns) == 0 {
		turns = append(turns, own)
	}
	return turns, nil
}

// demanded returns the tool that tool_choice makes the model call, or nil. For "any" that is the
// first tool.
func (q *messagesRequest) demanded() (*tool, error) {
	switch {
	case q.ToolChoice == nil:
	case q.ToolChoice.Type == "any":
		return pickTool(q.Tools, "")
	case q.ToolChoice.Type == "tool":
		return pickTool(q.Tools, q.ToolChoice.Name)
	}
	return nil, nil
}

func (c *call) messages() error {
	var q messagesRequest
	if err := c.decode(&q); err != nil {
		return err
	}
	w, err := c.messagesGeneration(&q)
	if err != nil {
		return err
	}
	j := c.s.newJob(0, w)
	reply := anthropicReply{id: c.id("msg_"), model: w.model, job: j}
	if q.Stream {
		return reply.stream(c.stream())
	}
	if err := c.complete([]*job{j}); err != nil {
		return err
	}
	return c.answer(reply.whole())
}

func (c *call) messagesGeneration(q *messagesRequest) (generationRequest, error) {
	if q.Messages == nil {
		return generationRequest{}, missing("messages")
	}
	if q.MaxTokens == nil {
		return generationRequest{}, missing("max_tokens")
	}
	w, err := c.generationRequest(sampling{Model: q.Model, MaxTokens: q.MaxTokens})
	if err != nil {
		return generationRequest{}, err
	}
	conv, err := q.conversation()
	if err != nil {
		return generationRequest{}, err
	}
	w.prompt, w.salt = conv.render(true), q.CacheSalt
	if w.tool, err = q.demanded(); err != nil {
		return generationRequest{}, err
	}
	// In a scripted session, the user's text decides which tool the response calls.
	c.follow(&w, conv.messages, q.Tools)
	return w, c.checkLength(len(w.prompt), w.maxTokens)
}

func (c *call) countTokens() error {
	var q messagesRequest
	if err := c.decode(&q); err != nil {
		return err
	}
	conv, err := q.conversation()
	if err != nil {
		return err
	}
	return c.answer(map[string]int{"input_tokens": len(conv.render(true))})
}

// anthropicReply is a response in the format of Anthropic's Messages API.
type anthropicReply struct {
	id    string
	model string
	job   *job
}

// anthropicUsage counts as Anthropic does: tokens read from the cache are not among the input
// tokens.
type anthropicUsage struct {
	InputTokens   int `json:"input_tokens"`
	OutputTokens  int `json:"output_tokens"`
	CacheCreation int `json:"cache_creation_input_tokens"`
	CacheRead     int `json:"cache_read_input_tokens"`
}

type anthropicAnswer struct {
	ID           string          `json:"id"`
	Type         string          `json:"type"`
	Role         string          `json:"role"`
	Content      []any           `json:"content"`
	Model        string          `json:"model"`
	StopReason   *string         `json:"stop_reason"`
	StopSequence *string         `json:"stop_sequence"`
	Usage        anthropicUsage  `json:"usage"`
	KVTransfer   json.RawMessage `json:"kv_transfer_params,omitempty"`
}

func (a *anthropicReply) message(content []any, stop *string) anthropicAnswer {
	return anthropicAnswer{
		ID: a.id, Type: "message", Role: "assistant", Model: a.model, Content: content, StopReason: stop, Usage: a.usage(),
		KVTransfer: a.job.transferParams,
	}
}

// whole returns the non-streaming response. vLLM omits the stop_reason if the request was aborted.
func (a *anthropicReply) whole() any {
	answer := a.message(a.blocks(), a.stopReason())
	if answer.StopReason != nil {
		return answer
	}
	return struct {
		anthropicAnswer
		StopReason *string `json:"stop_reason,omitempty"`
	}{anthropicAnswer: answer}
}

func (a *anthropicReply) usage() anthropicUsage {
	return anthropicUsage{InputTokens: len(a.job.prompt) - a.job.cached, OutputTokens: a.job.produced, CacheRead: a.job.cached}
}

func (a *anthropicReply) blocks() []any {
	list := []any{}
	for _, k := range a.job.answer.Calls {
		list = append(list, toolUse(k, json.RawMessage(k.Arguments)))
	}
	if len(list) == 0 {
		list = append(list, map[string]string{"type": "text", "text": a.job.text})
	}
	return list
}

func toolUse(k toolCall, input json.RawMessage) any {
	return struct {
		Type  string          `json:"type"`
		ID    string          `json:"id"`
		Name  string          `json:"name"`
		Input json.RawMessage `json:"input"`
	}{"tool_use", k.ID, k.Name, input}
}

// stopReason is nil for an aborted response.
func (a *anthropicReply) stopReason() *string {
	if a.job.finish == finishAbort {
		return nil
	}
	reason := map[string]string{"stop": "end_turn", "length": "max_tokens", "tool_calls": "tool_use"}[a.job.finish]
	return &reason
}

func (a *anthropicReply) stream(st *stream) error {
	begun := false
	err := st.follow([]*job{a.job}, func(j *job) {
		// A request that is aborted before its first token looks like an empty response, as in
		// vLLM.
		if st.c.s.hidesAbort(j) {
			a.start(st)
			a.stop(st, new("end_turn"))
			return
		}
		if !begun {
			begun = true
			a.begin(st)
		}
		if text := j.fresh(); text != "" {
			st.event("content_block_delta", `{"type":"content_block_delta","index":0,"delta":{"type":"text_delta","text":`,
				encode(text), `}}`)
		}
		if j.done {
			a.finish(st)
		}
	})
	return err
}

func (a *anthropicReply) start(st *stream) {
	st.event("message_start", `{"type":"message_start","message":`, encode(a.message([]any{}, nil)), `}`)
}

func (a *anthropicReply) begin(st *stream) {
	a.start(st)
	var block any = map[string]string{"type": "text", "text": ""}
	for _, k := range a.job.answer.Calls {
		block = toolUse(k, json.RawMessage("{}"))
	}
	st.event("content_block_start", `{"type":"content_block_start","index":0,"content_block":`, encode(block), `}`)
}

func (a *anthropicReply) finish(st *stream) {
	for _, k := range a.job.answer.Calls {
		st.event("content_block_delta", `{"type":"content_block_delta","index":0,"delta":{"type":"input_json_delta","partial_json":`,
			encode(k.Arguments), `}}`)
	}
	st.event("content_block_stop", `{"type":"content_block_stop","index":0}`)
	a.stop(st, a.stopReason())
}

func (a *anthropicReply) stop(st *stream, reason *string) {
	st.event("message_delta", `{"type":"message_delta","delta":{"stop_reason":`, encode(reason), `,"stop_sequence":null},"usage":`,
		encode(a.usage()), `}`)
	st.event("message_stop", `{"type":"message_stop"}`)
}
