package template

import (
	"bufio"
	"encoding/json"
	"os"
	"testing"
	"time"
)

// golden is a template, a request, and the prompt that the reference implementation rendered.
type golden struct {
	Template string  `json:"template"` // a file name
	Case     string  `json:"case"`
	Body     string  `json:"body"`
	Format   string  `json:"format"`
	Out      *string `json:"out"`
	Err      string  `json:"err"`
}

func eachGolden(t testing.TB, path string, check func(g golden)) {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 64<<20)
	for lines.Scan() {
		var g golden
		if err := json.Unmarshal(lines.Bytes(), &g); err != nil {
			t.Fatal(err)
		}
		check(g)
	}
	if err := lines.Err(); err != nil {
		t.Fatal(err)
	}
}

// goldenTokens are the special tokens of the tokenizer that made the golden files.
var goldenTokens = map[string]string{"eos_token": "<|im_end|>", "pad_token": "<|endoftext|>"}

// goldenClock is the time that the reference gave to templates.
func goldenClock() time.Time { return time.Date(2026, 11, 9, 7, 5, 3, 0, time.UTC) }

func compileGolden(t *testing.T, path string) *Template {
	t.Helper()
	source, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	tmpl, err := Compile(string(source), goldenTokens)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	tmpl.now = goldenClock
	return tmpl
}

func checkGolden(t *testing.T, path string) {
	t.Helper()
	var same, differ, refused, lenient, raised int
	templates := map[string]*Template{}
	eachGolden(t, path, func(g golden) {
		if templates[g.Template] == nil {
			templates[g.Template] = compileGolden(t, g.Template)
		}
		tmpl := templates[g.Template]
		if iterates := tmpl.compiled.IteratesContent(); g.Format != "" && iterates != (g.Format == "openai") {
			t.Errorf("%s: iterates content: %v, but the format is %s", g.Template, iterates, g.Format)
		}
		out, err := tmpl.renderRemembering([]byte(g.Body), "")
		switch {
		case g.Out == nil && err == nil:
			lenient++
			t.Errorf("%s %s: rendered, where the engine refuses: %s", g.Template, g.Case, g.Err)
		case g.Out == nil:
			raised++
		case err != nil:
			refused++
			t.Errorf("%s %s: %v", g.Template, g.Case, err)
		case out != *g.Out:
			differ++
			t.Errorf("%s %s:\n got %.2000q\nwant %.2000q", g.Template, g.Case, out, *g.Out)
		default:
			same++
		}
	})
	if same == 0 {
		t.Errorf("no line of %s renders as it should", path)
	}
	t.Logf("%d the same, %d differ, %d not rendered; of those that the engine refuses %d refused, %d rendered",
		same, differ, refused, raised, lenient)
}

// The reference is a Python model of vLLM, not vLLM itself: see testdata/README.md.
func TestRealTemplatesRenderAsInModelOfVLLM(t *testing.T) {
	path := os.Getenv("KVCA_RENDER_GOLD")
	if path == "" {
		t.Skip("KVCA_RENDER_GOLD names no file: .ci/testdata makes one")
	}
	checkGolden(t, path)
}

func TestRendersAsVLLMDoes(t *testing.T) { checkGolden(t, "testdata/vllm.jsonl") }
