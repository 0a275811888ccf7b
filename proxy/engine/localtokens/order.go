package localtokens

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"kvca/proxy/engine/template/jinja"
	"kvca/state/cbr"
)

// orderProbe is a request whose system text and tool are found again in the prompt.
const orderProbe = `{"messages":[{"role":"system","content":"SYSTEM-TEXT"},{"role":"user","content":"Hello."}],
	"tools":[{"type":"function","function":{"name":"TOOL-NAME","description":"A tool.","parameters":{"type":"object","properties":{}}}}]}`

// Order reports in which order the chat template prints tools and system text, or why that is
// unknown.
func (m *Model) Order() (cbr.Order, error) {
	if m.noChat != nil {
		return cbr.DefaultOrder, m.noChat
	}
	v, err := jinja.ReadJSON([]byte(orderProbe))
	if err != nil {
		return cbr.DefaultOrder, fmt.Errorf("read probe: %w", err)
	}
	prompt, err := cmp.Or(m.withTool, m.chat).RenderRequest(v.(*jinja.Dict))
	if err != nil {
		return cbr.DefaultOrder, fmt.Errorf("render probe: %w", err)
	}
	system, tool := strings.Index(prompt, "SYSTEM-TEXT"), strings.Index(prompt, "TOOL-NAME")
	switch {
	case system < 0 || tool < 0:
		return cbr.DefaultOrder, errors.New("the chat template prints no system text or no tools")
	case system < tool:
		return cbr.SystemFirst, nil
	}
	return cbr.ToolsFirst, nil
}
