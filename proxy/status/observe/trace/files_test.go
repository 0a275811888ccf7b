package trace

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func rewrite(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// export sends one span, and returns the Authorization that the collector has seen last.
func export(t *testing.T, tracer *Tracer, c *collector) string {
	t.Helper()
	tracer.Start(request(), ended().Began).End(ended())
	if err := tracer.provider.ForceFlush(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.header.Get("Authorization")
}

func TestHeadersFileIsFollowed(t *testing.T) {
	c := newCollector(t)
	file := simtest.WriteFile(t, "headers", "Authorization: old\n")
	tracer := begin(t, c, func(cfg *Config) { cfg.HeadersFile = file })
	for _, step := range []struct {
		text, sent string
		isRefused  bool
	}{
		{"Authorization: new\n", "new", false},
		{"no header\n", "new", true},
		{"\n", "new", true},
		{"# none\n", "", false},
	} {
		rewrite(t, file, step.text)
		err := tracer.ReloadFiles()
		isShown := slices.Equal(tracer.RefusedFiles(), []string{"--trace-headers-file"})
		if got := export(t, tracer, c); got != step.sent || (err != nil) != step.isRefused || isShown != step.isRefused {
			t.Errorf("%q: sent %q, want %q; error %v; shown as refused: %t", step.text, got, step.sent, err, isShown)
		}
	}
}

func TestCollectorsCertificatesAreFollowed(t *testing.T) {
	old, renewed := simtest.NewAuthority(t, "old"), simtest.NewAuthority(t, "new")
	c := new(collector)
	c.Server = httptest.NewUnstartedServer(c)
	c.TLS = renewed.ServerTLS(t, "127.0.0.1", renewed)
	c.Config.ErrorLog = log.New(io.Discard, "", 0)
	c.StartTLS()
	t.Cleanup(c.Close)
	files := func(a *simtest.Authority) map[string]string {
		cert, key := a.Issue(t, "kvca")
		return map[string]string{"OTEL_EXPORTER_OTLP_CERTIFICATE": a.PEM, "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE": cert, "OTEL_EXPORTER_OTLP_CLIENT_KEY": key}
	}
	for name, text := range files(old) {
		t.Setenv(name, simtest.WriteFile(t, "pem", text))
	}
	tracer := begin(t, c, nil)
	if _, err := (&http.Client{Transport: tracer.files.transport()}).Get(c.URL); err == nil {
		t.Fatal("the old certificates are accepted")
	}
	for name, text := range files(renewed) {
		rewrite(t, os.Getenv(name), text)
	}
	if err := tracer.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	export(t, tracer, c)
	if spans := received(t, tracer, c); len(spans) != 1 {
		t.Errorf("the collector got %d spans, want 1", len(spans))
	}
}
