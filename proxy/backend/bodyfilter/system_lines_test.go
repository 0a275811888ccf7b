package bodyfilter

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"
)

// The text between « and » must be dropped.
var systemLineCases = []string{
	`{"system":"a\n«  Time: 9\r\n»b\n«Time: 10»"}`,
	`{ "system" : [ {"text":"«Time: 9»"} , {"text":"a\u000A«\u0054ime: \ud800\n»\u00e9"} ] }`,
	`{"input":[{"content":[{"text":"«Time: 1\n»"}],"role":"developer"}],"instructions":"«Time: 2\n»a"}`,
	`{"messages":[{"role":"system","content":"«Time: 9\n»a"},{"role":"user","content":"Time: 9"}]}`,
	`{"system":"The Time: 9, C:\\nTime: 9","input":"Time: 9","tools":[{"text":"Time: 9"}]}`,
	`{"system":null,"messages":[],"instructions":[1,{"text":2}]}`,
	`{"system":"Time: 9`,
	`{"system":"\n«\t \tTime: 9\n»\n«\u0020Ti\u006de: 9\n»Tim\nTi\"me:\nTime"}`,
}

func withoutLines(body []byte, prefixes []string) []byte {
	d := Draft{Text: Text{Data: body}}
	d.DropSystemLines(prefixes)
	d.Write()
	return d.Data
}

func TestOnlyMatchingSystemLinesAreDropped(t *testing.T) {
	for _, c := range systemLineCases {
		body, want := strings.NewReplacer("«", "", "»", "").Replace(c), regexp.MustCompile("«.*?»").ReplaceAllString(c, "")
		if got := withoutLines([]byte(body), []string{"Date:", "Time:"}); string(got) != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func FuzzDropSystemLines(f *testing.F) {
	for _, c := range systemLineCases {
		f.Add([]byte(c))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		if got := withoutLines(body, []string{"«", "a"}); json.Valid(got) != json.Valid(body) {
			t.Errorf("%q became %q", body, got)
		}
	})
}
