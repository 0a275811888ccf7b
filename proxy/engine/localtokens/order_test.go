package localtokens

import (
	"testing"

	"kvca/state/cbr"
)

func TestOrderIsThatOfTheTemplate(t *testing.T) {
	const system, tools = `{{ messages[0]["content"] }}`, `{% for t in tools %}{{ t | tojson }}{% endfor %}`
	for template, want := range map[string]cbr.Order{
		system + tools: cbr.SystemFirst, tools + system: cbr.ToolsFirst, system: cbr.DefaultOrder, tools: cbr.DefaultOrder,
	} {
		m, err := small(t, map[string]string{"chat_template.jinja": template})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := m.Order(); got != want || (err == nil) != (want != cbr.DefaultOrder) {
			t.Errorf("%s: %v, %v", template, got, err)
		}
	}
	m, err := small(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.Order(); err == nil {
		t.Error("a model without a template has an order")
	}
}
