package discovery

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/filewatch"
	"kvca/proxy/backend"
)

const goodList = `# the fleet
- gpu-1=http://10.0.0.1:8000
- id: gpu-2
  url: https://10.0.0.2:8000
  server_name: gpu-2.example
  weight: 2
  models: [llama, "qwen"]
  cache_tokens: 100000
  zone: eu-1a
  draining: true
- {url: "http://10.0.0.3:8000", events: auto}
`

// parseList parses a backend list as at startup.
func parseList(position string, text []byte) ([]backend.Config, error) {
	elements, err := readList(position, text)
	if err != nil {
		return nil, err
	}
	return mergeList(elements, nil)
}

func TestAListIsRead(t *testing.T) {
	list, err := parseList("list", []byte(goodList))
	if err != nil {
		t.Fatal(err)
	}
	if got := show(list); got != "gpu-1=http://10.0.0.1:8000 gpu-2=https://10.0.0.2:8000! 10.0.0.3:8000" {
		t.Errorf("read %q", got)
	}
	two := list[1]
	if two.Weight != 2 || len(two.Models) != 2 || two.CacheTokens != 100000 || two.Zone != "eu-1a" || two.ServerName != "gpu-2.example" || list[2].Events != "auto" {
		t.Errorf("read %+v, %+v", two, list[2])
	}
	list, err = parseList("list", []byte(`[{"id":"a","url":"http://a:1","weight":0.5},"http://b:2"]`))
	if got := show(list); err != nil || got != "a=http://a:1 b:2" || list[0].Weight != 0.5 {
		t.Errorf("JSON: %q, %v", got, err)
	}
	if list, err := parseList("list", []byte("[]")); err != nil || len(list) != 0 {
		t.Errorf("[]: %v, %v", list, err)
	}
}

func TestEveryErrorInAListIsReported(t *testing.T) {
	for text, wants := range map[string][]string{
		"": {"is empty", "[] for none"}, " \n": {"is empty"}, "# - http://a:1\n": {"is empty"}, "---\n": {"is empty"}, "null": {"is empty"},
		"- url: ftp://a\n- url: http://b:1\n  wieght: 2\n- http://b:1\n- http://b:1\n": {"line 1: url", "line 3:", "wieght", "line 5: id"},
		"backends: []\n":                                                 {"contains a mapping", "want a list"},
		"- a\n---\n- b\n":                                                {"second document"},
		"- &x http://a:1\n- *x\n":                                        {"not supported"},
		"- url: !!str http://a:1\n":                                      {"not supported"},
		"- url: [http://a:1":                                             {"invalid YAML"},
		"- http://a:1\n- [x]\n":                                          {"line 2"},
		"- url: http://a:1\n  weight: heavy\n":                           {"line 2", "weight"},
		"- url: http://a:1\n  admin_key_file: /nowhere/key\n":            {"admin_key_file"},
		"- url: http://a:1\n  api_key_file: /nowhere/key\n":              {"api_key_file"},
		"- \"*=http://a:1\"\n- id: \"gpu\\u202e1\"\n  url: http://b:1\n": {"line 1: id", `"*"`, "line 2: id", "want 1 to 128 letters"},
		strings.Repeat("[", 1000):                                        {"nests 1000 deep"},
	} {
		_, err := parseList("fleet.yaml", []byte(text))
		if err == nil {
			t.Errorf("%.40q has no fault", text)
			continue
		}
		for _, want := range append(wants, "fleet.yaml") {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%.40q: %v does not say %q", text, err, want)
			}
		}
	}
}

func TestFaultyElementsAreRefusedAlone(t *testing.T) {
	const last = "- a=http://a:1\n- {id: b, url: \"http://b:1\", weight: 2}\n- http://c:1\n"
	for _, c := range []struct{ name, text, want, fault string }{
		{"removals and additions take effect", "- a=http://a:1\n- {id: b, url: \"http://b:1\", wieght: 3}\n- http://d:1\n", "a=http://a:1 d:1 b=http://b:1*2", "wieght"},
		{"a faulty element is known by its id", "- {id: b, url: \"ftp://z:1\"}\n", "b=http://b:1*2", "ftp"},
		{"a faulty element is known by the id that its URL gives", "- {url: \"https://c:1\", weight: -1}\n", "c:1", "weight"},
		{"a faulty element is known by its URL", "- {id: b b, url: \"http://b:1/\"}\n", "b=http://b:1*2", "b b"},
		{"a faulty text is known by its id", "- a=ftp://a:1\n", "a=http://a:1", "ftp"},
		{"an element that can't be told keeps all that are missing", "- http://c:1\n- [x]\n", "c:1 a=http://a:1 b=http://b:1*2", "stay until it is fixed: a, b"},
		{"a new faulty element beside all others", last + "- ftp://x\n", "a=http://a:1 b=http://b:1*2 c:1", "ftp"},
		{"an id that is listed twice", "- a=http://z:1\n- a=http://a:1\n", "a=http://a:1", "is already on line 1"},
		{"a copied id on another one's URL", "- a=http://a:1\n- a=http://b:1\n", "a=http://a:1 b=http://b:1*2", "is already on line 1"},
		{"an anchor", "- a=http://a:1\n- &x http://b:1\n- http://c:1\n", "a=http://a:1 c:1 b=http://b:1*2", "not supported"},
	} {
		before, err := parseList("list", []byte(last))
		if err != nil {
			t.Fatal(err)
		}
		elements, err := readList("list", []byte(c.text))
		if err != nil {
			t.Fatal(err)
		}
		list, err := mergeList(elements, before)
		var got []string
		for _, one := range list {
			text := show([]backend.Config{one})
			if one.Weight != 1 {
				text += fmt.Sprint("*", one.Weight)
			}
			got = append(got, text)
		}
		if strings.Join(got, " ") != c.want || err == nil || !strings.Contains(err.Error(), c.fault) {
			t.Errorf("%s: %q, want %q; fault %v", c.name, got, c.want, err)
		}
		if again, _ := mergeList(elements, list); len(again) != len(list) {
			t.Errorf("%s: read again it has %q", c.name, show(again))
		}
	}
}

func TestErrorInTheBackendsFileRemovesNoBackend(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fleet.yaml")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("- http://a:1\n- http://b:1\n")
	simtest.Test(t, func(t *testing.T) {
		l := new(logs)
		s := mustParse(t, "file:"+path, Options{Logger: l.logger()})
		to := follow(t, s)
		to.want(t, "a:1 b:1")
		for _, bad := range []string{"", "\n", "# - http://a:1\n", "null\n", "- [", "backends: []", strings.Repeat("#", maxFileBytes+1), "- ftp://x\n"} {
			write(bad)
			failures, _ := s.(*fileSource).health()
			advanceTime(time.Minute)
			to.want(t, "a:1 b:1")
			if now, _ := s.(*fileSource).health(); now < failures+20 {
				t.Errorf("%.20q: %d failures are counted in a minute", bad, now-failures)
			}
		}
		if n := l.count("is empty"); n != 1 {
			t.Errorf("%d warnings of a file without a value, want one:\n%s", n, l)
		}
		write("[]")
		advanceTime(2 * filewatch.Interval)
		to.want(t, "")
		write("- {url: \"http://b:1\", wieght: 2}\n") // b has not been removed yet
		advanceTime(2 * filewatch.Interval)
		to.want(t, "b:1")
		write("[]")
		advanceTime(emptyGrace + 2*filewatch.Interval)
		write("- {url: \"http://b:1\", wieght: 2}\n")
		advanceTime(2 * filewatch.Interval)
		to.want(t, "")
	})
}

func TestLongBackendsFileIsWarnedOf(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fleet.yaml")
	text := "- http://a:1\n" + strings.Repeat("#", maxFileBytes-1000)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	simtest.Test(t, func(t *testing.T) {
		l := new(logs)
		follow(t, mustParse(t, "file:"+path, Options{Logger: l.logger()})).want(t, "a:1")
		advanceTime(time.Minute)
		if n := l.count("near its size limit"); n != 1 {
			t.Errorf("%d warnings, want one:\n%s", n, l)
		}
	})
}

func TestVariableInTheFileIsLoggedOnce(t *testing.T) {
	path := simtest.WriteFile(t, "fleet.yaml", "- url: http://a:1\n  models: [\"${MODEL}\"]\n")
	simtest.Test(t, func(t *testing.T) {
		l := new(logs)
		follow(t, mustParse(t, "file:"+path, Options{Logger: l.logger()})).want(t, "a:1")
		advanceTime(time.Minute)
		if n := l.count("${MODEL} is taken as written"); n != 1 {
			t.Errorf("%d warnings, want one:\n%s", n, l)
		}
	})
}

// A half-written list can look complete.
func TestFileThatIsBeingWrittenIsNotReadYet(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fleet.yaml")
	simtest.Test(t, func(t *testing.T) {
		for _, more := range []string{"", "- http://b:1\n"} {
			if err := os.WriteFile(path, []byte("- http://a:1\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			info, err := os.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			time.AfterFunc(filewatch.SettleTime/2, func() {
				if more != "" {
					os.WriteFile(path, []byte("- http://a:1\n"+more), 0o600)
				}
			})
			if got := (filewatch.Stamp{info}).Settled(t.Context(), path); got != (more == "") {
				t.Errorf("%q is written meanwhile: settled %v", more, got)
			}
		}
	})
}

func TestAFileIsFollowed(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fleet.yaml")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(path+".new", []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(path+".new", path); err != nil {
			t.Fatal(err)
		}
	}
	simtest.Test(t, func(t *testing.T) {
		l := new(logs)
		to := follow(t, mustParse(t, "file:"+path, Options{Logger: l.logger()}))
		if n := to.told(); n != 0 || l.count("no such file") != 1 {
			t.Errorf("told %d sets of no file:\n%s", n, l)
		}
		write("- http://a:1\n")
		advanceTime(2 * filewatch.Interval)
		to.want(t, "a:1")
		write("- http://b:1\n- nonsense\n")
		advanceTime(10 * filewatch.Interval)
		to.want(t, "b:1 a:1")
		if n := l.count("ignores invalid entries"); n != 1 {
			t.Errorf("%d warnings, want one:\n%s", n, l)
		}
		write("- http://b:1\n")
		advanceTime(2 * filewatch.Interval)
		to.want(t, "b:1")
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		advanceTime(2 * filewatch.Interval)
		to.want(t, "b:1")
		if n := to.told(); n != 3 {
			t.Errorf("told %d sets, want 3", n)
		}
	})
}

func TestDocumentedLimitsAreThoseOfTheCode(t *testing.T) {
	page, err := os.ReadFile("../../../docs/limits.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []string{
		fmt.Sprintf("| `--discover file:PATH` | %d MiB |", maxFileBytes>>20),
		fmt.Sprintf("| backends of one `--discover` source | %d,%03d |", maxFound/1000, maxFound%1000),
		fmt.Sprintf("| EndpointSlices of one service | %d,%03d |", maxSlices/1000, maxSlices%1000),
		fmt.Sprintf("| pods of one InferencePool, without failed and finished ones | %d,%03d |", maxPods/1000, maxPods%1000),
	} {
		if !strings.Contains(string(page), row) {
			t.Errorf("docs/limits.md has no row %s", row)
		}
	}
}

func FuzzList(f *testing.F) {
	f.Add([]byte(goodList))
	f.Add([]byte(`[{"id":"a","url":"http://a:1"}]`))
	f.Add([]byte("- &a [*a]\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if len(text) > 4<<10 || strings.Contains(string(text), "_key_file") {
			return
		}
		list, _ := parseList("list", text)
		ids := make(map[string]bool)
		for _, c := range list {
			if _, err := c.Complete(); ids[c.ID] || err != nil {
				t.Fatalf("%+v", c)
			}
			ids[c.ID] = true
		}
	})
}
