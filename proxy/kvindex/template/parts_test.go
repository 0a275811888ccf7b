package template

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/kvindex/template/jinja"
)

// renderRemembering is like Render, but uses the cache of parsed request parts.
func (t *Template) renderRemembering(body []byte, salt string) (string, error) {
	request, err := ReadRequest(bodyfilter.Text{Data: body}, salt)
	if err != nil {
		return "", err
	}
	return t.RenderRequest(request, len(body))
}

// checkRememberedParts mixes the requests of a golden file. Each turn keeps or truncates the
// conversation, adds messages from any request, and takes the tools and options of another.
func checkRememberedParts(t *testing.T, path string) {
	t.Helper()
	templates, bodies := map[string]*Template{}, map[string]bool{}
	eachGolden(t, path, func(g golden) {
		if templates[g.Template] == nil {
			templates[g.Template] = compileGolden(t, g.Template)
		}
		bodies[g.Body] = true
	})
	request := rapid.Map(rapid.SampledFrom(slices.Sorted(maps.Keys(bodies))), func(body string) (members map[string]json.RawMessage) {
		_ = json.Unmarshal([]byte(body), &members) // the golden tests check that all bodies parse
		return members
	})
	for name, tmpl := range templates {
		rapid.Check(t, func(t *rapid.T) {
			var messages []json.RawMessage
			for range 4 {
				var more []json.RawMessage
				_ = json.Unmarshal(request.Draw(t, "messages of")["messages"], &more)
				messages = append(messages[:rapid.IntRange(0, len(messages)).Draw(t, "kept")], more...)
				members := request.Draw(t, "options of")
				members["messages"], _ = json.Marshal(messages)
				body, _ := json.Marshal(members)
				want, wantErr := tmpl.Render(body)
				got, err := tmpl.renderRemembering(body, "")
				if got != want || (err == nil) != (wantErr == nil) {
					t.Fatalf("%s, %s:\n got %q, %v\nwant %q, %v", name, body, got, err, want, wantErr)
				}
			}
		})
	}
}

func TestCachedPartsChangeNoPrompt(t *testing.T) { checkRememberedParts(t, "testdata/vllm.jsonl") }

func TestCachedPartsChangeNoPromptOfRealTemplates(t *testing.T) {
	path := os.Getenv("KVCA_RENDER_GOLD")
	if path == "" {
		t.Skip("KVCA_RENDER_GOLD names no file: .ci/testdata makes one")
	}
	checkRememberedParts(t, path)
}

func TestCachedJSONFollowsTheFiltersArguments(t *testing.T) {
	tmpl := mustCompile(t, `{{ tools[0] | tojson(indent=indent) }}`)
	for _, indent := range []string{"null", "null", "2", `"\t"`, "null"} {
		body := []byte(`{"messages":[],"tools":[{"function":{"name":"f"}}],"chat_template_kwargs":{"indent":` + indent + `}}`)
		want, _ := tmpl.Render(body)
		if got, err := tmpl.renderRemembering(body, ""); err != nil || got != want {
			t.Errorf("indent %s: got %q, %v, want %q", indent, got, err, want)
		}
	}
}

func TestPartsAreSharedOnlyWithinASalt(t *testing.T) {
	tmpl := mustCompile(t, show)
	body := []byte(`{"messages":[{"role":"user","content":"` + strings.Repeat("x", 100) + `"}],"tools":[{"function":{"name":"f"}}]}`)
	if _, err := tmpl.renderRemembering(body, "a"); err != nil {
		t.Fatal(err)
	}
	for salt, want := range map[string]bool{"a": true, "b": false, "": false} {
		request, _ := ReadRequest(bodyfilter.Text{Data: body}, salt)
		for _, part := range []jinja.Value{request.Value("tools"), request.Value("messages").(*jinja.List).Items[0]} {
			if _, got := tmpl.parts.Get(part.(*unread).key); got != want {
				t.Errorf("salt %q finds %s: %v, want %v", salt, part.(*unread).text, got, want)
			}
		}
	}
}

func TestEqualCachedMessagesAreDistinctObjects(t *testing.T) {
	tmpl := mustCompile(t, `{{ messages[0] is sameas messages[1] }}`)
	const hello = `{"role":"user","content":"hello"}`
	if got, err := tmpl.renderRemembering([]byte(`{"messages":[`+hello+`,`+hello+`]}`), ""); got != "False" {
		t.Errorf("got %q, %v, want False", got, err)
	}
}
