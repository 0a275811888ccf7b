package finding

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the kinds into the manual and the OpenAPI file")

const (
	alertsFile   = "../../../deploy/prometheus/alerts.yaml"
	openAPIFile  = "../../../docs/admin-api.openapi.yaml"
	findingsFile = "../../../docs/findings.md"
)

func readText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// captures returns the first group of each match.
func captures(pattern, text string) (found []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		found = append(found, match[1])
	}
	return found
}

func expectSameKinds(t *testing.T, where string, got, want []string) {
	t.Helper()
	for _, name := range want {
		if !slices.Contains(got, name) {
			t.Errorf("%s lacks %s", where, name)
		}
	}
	for _, name := range got {
		if !slices.Contains(want, name) {
			t.Errorf("%s has %s, and should not by the table of rules", where, name)
		}
	}
}

func TestTableHasEachKindOfTheSourceOnce(t *testing.T) {
	files, _ := filepath.Glob("*.go")
	var declared []string
	for _, file := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		declared = append(declared, captures(`(?m)(?:^(?:const |\t)[A-Z]\w+ += |\bKind: +)"([a-z_]+)"`, readText(t, file))...)
	}
	declared = slices.DeleteFunc(declared, func(name string) bool { return name == Well || slices.Contains(worstFirst, name) })
	if got, want := slices.Sorted(slices.Values(Kinds())), slices.Sorted(slices.Values(declared)); !slices.Equal(got, want) {
		t.Errorf("the table of rules has\n%v\nand the source has\n%v", got, want)
	}
}

func TestEachKindHasAnAlert(t *testing.T) {
	text := readText(t, alertsFile)
	alerts := append(captures(`- alert: (\w+)`, text), goodNews)
	var uncommon []string
	for _, r := range rules {
		for _, k := range r.kinds {
			if !slices.Contains(alerts, k.alert) {
				t.Errorf("%s has the alert %q: want commonAlert, or one of %s", k.name, k.alert, alertsFile)
			}
			if k.alert != commonAlert {
				uncommon = append(uncommon, k.name)
			}
		}
	}
	exceptions := strings.Join(captures(`kvca_findings\{kind!~"([^"]*)"`, text), "|")
	expectSameKinds(t, "the list of exceptions of "+commonAlert, strings.Split(exceptions, "|"), uncommon)
}

// The kinds, their order and their alerts come from the table of rules. The meanings are written in
// the manual page, and -update preserves them.
func TestManualExplainsEachKind(t *testing.T) {
	const header = "| finding | Prometheus alert | meaning |\n|---|---|---|\n"
	text := readText(t, findingsFile)
	current, _, _ := strings.Cut(text, header)
	current += header
	for _, r := range rules {
		for _, k := range r.kinds {
			explanation := strings.Join(captures("(?m)^\\| `"+k.name+"` \\| \\w+ \\| (\\S.*) \\|$", text), "")
			if explanation == "" {
				t.Errorf("%s does not explain %s: run make docs and fill in its row", findingsFile, k.name)
			}
			current += fmt.Sprintf("| `%s` | %s | %s |\n", k.name, k.alert, explanation)
		}
	}
	expectCurrent(t, findingsFile, current)
}

func TestManualListsEachKindInTheOpenAPIFile(t *testing.T) {
	const start = "A later version may add kinds. This one has: "
	text := readText(t, openAPIFile)
	if !strings.Contains(text, start) {
		t.Fatalf("%s lacks %q", openAPIFile, start)
	}
	expectCurrent(t, openAPIFile, regexp.MustCompile(start+`[^"]*`).ReplaceAllString(text, start+strings.Join(Kinds(), ", ")+"."))
}

// expectCurrent compares a file with the text generated from the table of rules. With -update, it
// writes that text.
func expectCurrent(t *testing.T, file, current string) {
	t.Helper()
	switch {
	case current == readText(t, file):
	case !*update:
		t.Errorf("%s differs from the table of rules: run make docs", file)
	default:
		if err := os.WriteFile(file, []byte(current), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
