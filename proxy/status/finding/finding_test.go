package finding

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
)

func TestConnectionLimitAdvisesAutoOnlyWhereItIsOff(t *testing.T) {
	waiting := Backend{Status: &backend.Status{ID: "a", WaitingForConnection: 3, ConnectionWaitsLasted: time.Minute}}
	for _, isAuto := range []bool{false, true} {
		found := connectionLimits(&Fleet{Backends: []Backend{waiting}, IsAuto: isAuto})
		if len(found) != 1 || strings.Contains(found[0].Advice, "--max-active auto") == isAuto {
			t.Errorf("with auto %v the findings are %+v", isAuto, found)
		}
	}
}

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
