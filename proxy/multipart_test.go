package proxy

import (
	"bytes"
	"io"
	"mime/multipart"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"kvca/router"
)

// formOf is a form of fields, in order; a name that begins with @ is a file.
func formOf(t testing.TB, fields ...string) (body, kind string) {
	t.Helper()
	var b bytes.Buffer
	w := multipart.NewWriter(&b)
	for i := 0; i+1 < len(fields); i += 2 {
		var part io.Writer
		var err error
		if name, file := strings.CutPrefix(fields[i], "@"); file {
			part, err = w.CreateFormFile(name, `a "b".mp3`)
		} else {
			part, err = w.CreateFormField(name)
		}
		if err != nil {
			t.Fatal(err)
		}
		io.WriteString(part, fields[i+1])
	}
	w.Close()
	return b.String(), w.FormDataContentType()
}

func TestAFormGoesToItsModelAndPassesByteForByte(t *testing.T) {
	g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.Aliases = map[string]string{"whisper-1": "w"} })
	ears := g.addEngine("ears", "w")
	g.waitReady()
	g.await("both models are known", func() bool { return len(g.pool.Models()) == 2 })
	var got atomic.Pointer[string]
	var active atomic.Int64
	for _, e := range g.engines {
		e.answer(func(w http.ResponseWriter, r *http.Request) {
			b, _ := io.ReadAll(r.Body)
			text := string(b)
			got.Store(&text)
			active.Store(g.ledger.Load(g.facts(e.id).Number).Active)
			io.WriteString(w, "a text")
		})
	}
	audio := long(1, 200_000) + "\r\n--model"
	for _, path := range []string{"/v1/audio/transcriptions", "/v1/audio/translations", "/v1/images/edits", "/v1/images/variations"} {
		body, kind := formOf(t, "@file", audio, "model", "w", "language", "de")
		if text := g.expect(200, path, body, "Content-Type", kind); text != "a text" || *got.Load() != body || active.Load() != 1 {
			t.Errorf("%s: answered %q, active %d, same body %v", path, text, active.Load(), *got.Load() == body)
		}
	}
	body, kind := formOf(t, "model", "whisper-1", "@file", audio)
	g.expect(200, "/v1/audio/transcriptions", body, "Content-Type", kind)
	if want := strings.Replace(body, "whisper-1", "w", 1); *got.Load() != want {
		t.Errorf("the alias was spliced to %.300q", *got.Load())
	}
	if ears.served.Load() != 5 {
		t.Errorf("%d of 5 forms went where their model is", ears.served.Load())
	}
	none, kind := formOf(t, "@file", audio)
	if code := codeOf(t, g.expect(400, "/v1/audio/transcriptions", none, "Content-Type", kind)); code != "missing_model" {
		t.Errorf("no model: code %s", code)
	}
	two, kind := formOf(t, "model", "w", "model", "m")
	if code := codeOf(t, g.expect(400, "/v1/audio/transcriptions", two, "Content-Type", kind)); code != "invalid_form" {
		t.Errorf("two models: code %s", code)
	}
	other, kind := formOf(t, "model", "nope")
	if code := codeOf(t, g.expect(404, "/v1/audio/transcriptions", other, "Content-Type", kind)); code != "model_not_found" {
		t.Errorf("unknown model: code %s", code)
	}
}

func TestSpeechAndTheLikeAreRoutedByModel(t *testing.T) {
	g := newRig(t, 1)
	answerAt := func(path string) string {
		if path == "/v1/audio/speech" {
			return "ID3\x00\xff"
		}
		return saying(path)
	}
	g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, answerAt(r.URL.Path)) })
	for _, path := range []string{
		"/v1/audio/speech", "/v1/images/generations", "/pooling", "/classify", "/v1/classify", "/score", "/rerank", "/v2/rerank",
		"/v1/tokenize", "/v1/detokenize",
	} {
		if got := g.expect(200, path, `{"model":"m","input":"x"}`); got != answerAt(path) {
			t.Errorf("%s: %q", path, got)
		}
		if code := codeOf(t, g.expect(404, path, `{"model":"x"}`)); code != "model_not_found" {
			t.Errorf("%s: code %s", path, code)
		}
	}
}

// A key that may not use all models can't hide one in a part that the gateway and an engine
// read in two ways.
func TestFormsThatCanBeReadInTwoWaysAreRefusedWhereModelsAreRestricted(t *testing.T) {
	g := newRig(t, 1, with(func(c *rigConfig) { c.Tenants = people{"key": {Name: "acme", Models: []string{"m"}}} }))
	send := func(status int, body string) string {
		return g.expect(status, "/v1/audio/transcriptions", body, "Authorization", "Bearer key", "Content-Type", "multipart/form-data; boundary=b")
	}
	model := "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n"
	for _, part := range []string{
		`Content-Disposition: form-data; name="file"; filename="a.wav"` + "\r\nContent-Type: audio/wav",
		`content-disposition: form-data; name=file; filename="ä.wav"; filename*=UTF-8''%C3%A4.wav`,
	} {
		send(200, model+"--b\r\n"+part+"\r\n\r\nx\r\n--b--\r\n")
	}
	for _, part := range []string{
		`Content-Disposition: form-data; name="x"; name="model"`,
		`Content-Disposition: form-data; name="x"` + "\r\n" + `Content-Disposition: form-data; name="model"`,
		`Content-Disposition: form-data; name="x\"; name=\"model"`,
		`Content-Disposition: form-data; name*=utf-8''model`,
		"Content-Disposition: form-data;\r\n name=\"model\"",
		"Content-Disposition: form-data; name=\"x\"\nContent-Disposition: form-data; name=\"model\"",
		"Content-Type: text/plain",
	} {
		if code := codeOf(t, send(400, model+"--b\r\n"+part+"\r\n\r\nbig\r\n--b--\r\n")); code != "invalid_form" {
			t.Errorf("%s: code %s", part, code)
		}
	}
	send(400, strings.Replace(model, "--b", "--b \t\r\n\r\nx\r\n--b", 1)+"--b\r\n") // has no end
}
