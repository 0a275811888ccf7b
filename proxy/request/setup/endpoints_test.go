package setup

import (
	"cmp"
	"strings"
	"testing"
)

func TestPathThatCanNeverMatchIsReported(t *testing.T) {
	for path, word := range map[string]string{
		"v1/x": "not a path", "/x?y=1": "not a path", "/x#y": "not a path", "/x y": "not a path", "": "not a path",
		"/v1/videos/*": "pattern", "/v1/videos/{id}": "pattern", "/v1/videos/:id": "pattern", "/v1/videos/<id>": "pattern",
		"/a%2Fb": "encoded", "/healthz": "own health check", "/readyz": "own health check",
		"/v1/models": "gateway itself", "/finish_session": "", "/health": "", "/v1/models/m:predict": "", "/v1/videos/sync": "",
	} {
		cfg := DefaultConfig()
		cfg.Paths = []string{path}
		if refused := cfg.Validate() != nil; refused != (word == "not a path") {
			t.Errorf("%q: refused %t", path, refused)
		}
		if err := cmp.Or(CheckPath(path), CheckPathEffect(path)); (err == nil) != (word == "") || err != nil && !strings.Contains(err.Error(), word) {
			t.Errorf("%q: %v, want %q", path, err, word)
		}
	}
}
