package engine

import (
	"bytes"
	"cmp"
	"encoding/json"
)

// tool is a function that the client offers, whatever API it came by.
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

// fillSchema writes a call's arguments: for the i-th required member of a JSON schema the first of
// its enum, or else what value returns.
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
