package cbr

import (
	"io"
	"strings"
	"testing"
)

func TestAddsSystemTextIsSetOnlyAfterTheLastAssistantMessage(t *testing.T) {
	for roles, want := range map[string]bool{
		"system user":                               false,
		"user system":                               false,
		"system user assistant user":                false,
		"user assistant user system":                true,
		"user assistant developer user":             true,
		"user assistant tool system":                true,
		"user assistant system user assistant user": false,
	} {
		list := `[{"role":"` + strings.ReplaceAll(roles, " ", `"},{"role":"`) + `"}]`
		for endpoint, field := range map[Endpoint]string{Chat: "messages", Messages: "messages", Responses: "input"} {
			req, err := new(Encoder).Encode(endpoint, []byte(`{"model":"m","`+field+`":`+list+`}`), nil, io.Discard)
			if err != nil || req.AddsSystemText != want {
				t.Errorf("%v, %s: got %v and %v, want %v", endpoint, roles, req.AddsSystemText, err, want)
			}
		}
	}
}
