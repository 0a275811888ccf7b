package finding

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestFindingEqualsItselfAfterJSON(t *testing.T) {
	for member, sent := range map[string]Finding{
		`"kind":"k","backends":["a","b,c"],`: {Kind: "k", Backends: ListBackends("a", "b,c")},
		`"kind":"k","problem"`:               {Kind: "k"},
	} {
		text, err := json.Marshal(sent)
		if err != nil || !strings.Contains(string(text), member) {
			t.Errorf("JSON is %s, error %v: want %s", text, err, member)
		}
		var got Finding
		if err := json.Unmarshal(text, &got); err != nil || got != sent {
			t.Errorf("got %v, error %v: want %v", got, err, sent)
		}
	}
}
