package engine

import (
	"bytes"
	"cmp"
	"encoding/json"
)

// sampling holds the request fields, other than the prompt, that chats and completions share.
type sampling struct {
	Model               string         `json:"model"`
	RequestID           string         `json:"request_id"`
	MaxTokens           *int           `json:"max_tokens"`
	MaxCompletionTokens *int           `json:"max_completion_tokens"`
	Temperature         *float64       `json:"temperature"`
	TopP                *float64       `json:"top_p"`
	N                   *int           `json:"n"`
	Stream              bool           `json:"stream"`
	StreamOptions       *streamOptions `json:"stream_options"`
	CacheSalt           *string        `json:"cache_salt"`
	ReturnTokenIDs      bool           `json:"return_token_ids"`
	PromptLogprobs      *int           `json:"prompt_logprobs"`
}

type streamOptions struct {
	IncludeUsage         bool `json:"include_usage"`
	ContinuousUsageStats bool `json:"continuous_usage_stats"`
}

// maxChoices is the limit for n times the number of prompts in one request.
const maxChoices = 128

// generationRequest validates the common fields and converts them into a generationRequest without
// a prompt.
func (c *call) generationRequest(p sampling) (generationRequest, error) {
	model, err := c.model(p.Model)
	if err != nil {
		return generationRequest{}, err
	}
	w := generationRequest{model: model, anew: p.PromptLogprobs != nil, answerTokens: c.headerTokens(AnswerTokensHeader)}
	if p.CacheSalt != nil {
		if w.salt = *p.CacheSalt; w.salt == "" {
			return generationRequest{}, badRequest("cache_salt", "Parameter 'cache_salt' must be a non-empty string if provided. (parameter=cache_salt)")
		}
	}
	if p.N != nil && (*p.N < 1 || *p.N > maxChoices) {
		return generationRequest{}, badRequest("n", "n must be from 1 to %d, got %d. (parameter=n, value=%d)", maxChoices, *p.N, *p.N)
	}
	limit := p.MaxTokens
	if p.MaxCompletionTokens != nil {
		limit = p.MaxCompletionTokens
	}
	if limit != nil {
		if w.maxTokens = *limit; w.maxTokens < 1 {
			return generationRequest{}, badRequest("max_tokens", "max_tokens must be at least 1, got %d. (parameter=max_tokens, value=%d)", *limit, *limit)
		}
	}
	return w, nil
}

func (p sampling) choices() int {
	if p.N == nil {
		return 1
	}
	return *p.N
}

func (p sampling) includeUsage() bool { return p.StreamOptions != nil && p.StreamOptions.IncludeUsage }

func (p sampling) continuousUsage() bool {
	return p.includeUsage() && p.StreamOptions.ContinuousUsageStats
}

// usage is the token usage of chats and completions.
type usage struct {
	PromptTokens            int            `json:"prompt_tokens"`
	TotalTokens             int            `json:"total_tokens"`
	CompletionTokens        int            `json:"completion_tokens"`
	PromptTokensDetails     *promptDetails `json:"prompt_tokens_details,omitempty"`
	CompletionTokensDetails *struct{}      `json:"completion_tokens_details"`
}

type promptDetails struct {
	CachedTokens        int  `json:"cached_tokens"`
	CreatedCacheTokens  int  `json:"created_cache_tokens"`
	MultimodalTokensNil *int `json:"multimodal_tokens"`
}

// usageOf adds up jobs. The prompt of several choices counts once.
func usageOf(jobs []*job, choices int) usage {
	u, cached := usage{}, 0
	for i, j := range jobs {
		u.CompletionTokens += j.produced
		if i%choices == 0 {
			u.PromptTokens += len(j.prompt)
			cached += j.cached
		}
	}
	u.TotalTokens = u.PromptTokens + u.CompletionTokens
	u.PromptTokensDetails = &promptDetails{CachedTokens: cached}
	return u
}

func encode(v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		return "null" // the values encoded here are strings, numbers and lists of them
	}
	return string(text)
}

// content reads a message's content: text, null, or a list of parts. A non-text part is rendered as
// its JSON, so that different images give different prompts.
func content(raw json.RawMessage) (string, error) {
	if len(raw) == 0 || string(raw) == "null" {
		return "", nil
	}
	if raw[0] == '"' {
		var s string
		err := json.Unmarshal(raw, &s)
		return s, err
	}
	var parts []json.RawMessage
	if err := json.Unmarshal(raw, &parts); err != nil {
		return "", err
	}
	all := ""
	for _, part := range parts {
		text, err := contentPart(part)
		if err != nil {
			return "", err
		}
		all += text
	}
	return all, nil
}

func contentPart(raw json.RawMessage) (string, error) {
	if len(raw) > 0 && raw[0] == '"' {
		return content(raw)
	}
	var p struct {
		Text *string `json:"text"`
	}
	if err := json.Unmarshal(raw, &p); err != nil {
		return "", err
	}
	if p.Text != nil {
		return *p.Text, nil
	}
	return compact(raw), nil
}

// tool is a function that the client offers, in any of the APIs.
type tool struct {
	Name   string
	Schema []byte
	raw    json.RawMessage // as it was written, since that is what a template renders
}

// UnmarshalJSON reads the forms of chat completions, responses and messages.
func (t *tool) UnmarshalJSON(raw []byte) error {
	var forms struct {
		Name        string
		Parameters  json.RawMessage
		InputSchema json.RawMessage `json:"input_schema"`
		Function    struct {
			Name       string
			Parameters json.RawMessage
		}
	}
	err := json.Unmarshal(raw, &forms)
	t.Name, t.raw = cmp.Or(forms.Function.Name, forms.Name), bytes.Clone(raw)
	t.Schema = []byte(cmp.Or(string(forms.Function.Parameters), string(forms.Parameters), string(forms.InputSchema)))
	return err
}

func rawTools(list []tool) (parts []json.RawMessage) {
	for _, t := range list {
		parts = append(parts, t.raw)
	}
	return parts
}

// requiredTool returns the tool that OpenAI's tool_choice demands, nil for none.
func requiredTool(list []tool, choice json.RawMessage) (*tool, error) {
	var named tool
	switch {
	case string(choice) == `"required"`:
	case len(choice) > 0 && choice[0] == '{':
		if err := json.Unmarshal(choice, &named); err != nil {
			return nil, decodeError(err)
		}
	default:
		return nil, nil
	}
	return pickTool(list, named.Name)
}

func pickTool(list []tool, name string) (*tool, error) {
	for i := range list {
		if name == "" || list[i].Name == name {
			return &list[i], nil
		}
	}
	return nil, badRequest("tool_choice", "The tool specified in `tool_choice` does not match any of the specified `tools`")
}

// fillSchema generates a tool call's arguments. The i-th required property of the JSON schema gets
// the first value of its enum, or else the result of value.
func fillSchema(schema []byte, value func(i int, name string, kind any) any) string {
	var s struct {
		Properties map[string]struct {
			Type any
			Enum []json.RawMessage
		}
		Required []string
	}
	if json.Unmarshal(schema, &s) != nil {
		return "{}"
	}
	values := make(map[string]any, len(s.Required))
	for i, name := range s.Required {
		if p := s.Properties[name]; len(p.Enum) > 0 {
			values[name] = p.Enum[0]
		} else {
			values[name] = value(i, name, p.Type)
		}
	}
	return encode(values)
}
