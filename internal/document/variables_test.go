package document

import (
	"strings"
	"testing"
)

func TestVariablesCauseAWarningInAnyPosition(t *testing.T) {
	for text, want := range map[string]string{
		"tenants:\n- cache_salt: secret${SALT}\n":    "",
		"models: [a, \"${MODEL:-secret}\"]\n":        "f:1: models: ${MODEL} is taken as written, since KVCA does not expand variables: write the value itself",
		"alias:\n  ${NAME}: m\n":                     "f:2: alias: ${NAME}",
		"- url: http://gpu-1\n  zone: ${env:ZONE}\n": "f:2: zone: ${env}",
		"zone: a # or ${ZONE}\n":                     "",
		"zone: a$b{c}${\n":                           "",
	} {
		got := strings.Join(FileVariableWarnings("f", []byte(text)), "\n")
		if !strings.HasPrefix(got, want) || (got == "") != (want == "") || strings.Contains(got, "secret") {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestVariableWarningsAreBounded(t *testing.T) {
	if got := FileVariableWarnings("f", []byte(strings.Repeat("- ${A}\n", 100))); len(got) != maxVariableWarnings {
		t.Errorf("got %d warnings", len(got))
	}
}
