package proxy

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"testing"

	"kvca/proxy/request/setup"
	"kvca/router"
)

func TestWhatEnginesGetOfPathAndBody(t *testing.T) {
	g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) {
		c.PathPrefixes = []string{"/llm", "/openai/deployments/*"}
	})
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		io.WriteString(w, saying(fmt.Sprintf("%s %s %s", r.RequestURI, r.Header.Get("Accept-Encoding"), body)))
	})
	for path, want := range map[string]string{
		"/llm/v1/chat/completions":                       "/v1/chat/completions",
		"/openai/deployments/m/embeddings?api-version=1": "/v1/embeddings?api-version=1",
		"/v1/chat/completions/batch":                     "", "/v1/decisions": "", "/v1/systemone": "", "/v2/embed": "",
	} {
		want = saying(cmp.Or(want, path) + " identity " + chat("hi"))
		if got := g.expect(200, path, "\ufeff"+chat("hi")); got != want {
			t.Errorf("%s: the engine got %q, want %q", path, got, want)
		}
	}
	for _, path := range []string{"/llm/scale_elastic_ep", "/llmv1/completions", "/openai/deployments/completions", "/llm/v1/responses/../../sleep"} {
		g.expect(404, path, chat("hi"))
	}
	for _, prefix := range []string{"", "/", "llm", "/llm/", "/*", "/a/*/b"} {
		if setup.CheckPathPrefix(prefix) == nil {
			t.Errorf("%q is taken as a prefix", prefix)
		}
	}
}
