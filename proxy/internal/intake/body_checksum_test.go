package intake

import (
	"strings"
	"testing"
)

func checksumOf(text string) uint32 { return (&Body{Data: []byte(text)}).Checksum() }

func TestChecksumIgnoresTheGatewaysEdits(t *testing.T) {
	for _, text := range []string{`{"model":"m"}`, `{"model":"m","stream_options":{}}`, `{"stream_options":null,"model":"m"}`} {
		for _, model := range []string{"", `"fallback"`} {
			body := Body{Data: []byte(text), budget: &bodyBudget{limit: 1 << 20}}
			at := strings.Index(text, `"m"`)
			if model != "" && body.ReplaceModel([2]int{at, at + 3}, []byte(model)) != nil {
				t.Fatal("the model was not replaced")
			}
			if !body.AskForUsage(strings.Contains(text, "stream_options"), false) || body.Checksum() != checksumOf(text) {
				t.Errorf("%s has another checksum than %s", body.Data, text)
			}
		}
	}
}

func TestChecksumOfFormIgnoresOnlyItsBoundary(t *testing.T) {
	form := func(boundary, file string) uint32 {
		return checksumOf("--" + boundary + "\r\n\r\n" + file + "\r\n--" + boundary + "--\r\n")
	}
	if first, repeat, other := form("a", "one"), form("b", "one"), form("a", "two"); first != repeat || first == other {
		t.Errorf("a form has %x, its repeat %x, and another file %x", first, repeat, other)
	}
}
