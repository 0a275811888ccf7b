package main

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/discovery"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	repository = "../../"
	// generatedMarker separates a page's introduction from its generated tables.
	generatedMarker = "<!-- `make docs` generates the rest of this page from the code. -->\n"
)

func readPage(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// checkGenerated compares the generated part of a page with want. With -update it
// rewrites that part.
func checkGenerated(t *testing.T, page, want string) {
	t.Helper()
	intro, got, ok := strings.Cut(readPage(t, repository+page), generatedMarker)
	switch {
	case !ok:
		t.Fatalf("%s lacks the line %s", page, generatedMarker)
	case *update:
		golden(t, repository+page, intro+generatedMarker+want)
	case got != want:
		t.Errorf("%s is out of date: run make docs", page)
	}
}

// tableCell escapes plain text for a Markdown table.
var tableCell = strings.NewReplacer("|", `\|`, "*", `\*`, "<", `\<`).Replace

func TestManualListsFlags(t *testing.T) {
	var b strings.Builder
	for _, group := range config.Groups() {
		fmt.Fprintf(&b, "\n## %s\n\n| flag | default | reload | what it does |\n|---|---|---|---|\n", group.Title)
		for _, o := range group.Options {
			def, reload := o.DefaultText(), ""
			switch {
			case o.Repeats:
				def = "none; repeatable"
			case o.DefaultNote == "":
				def = "`" + def + "`"
			}
			if o.Reloadable {
				reload = "yes"
			}
			if o.IsLearned() {
				reload = "yes, learned"
			}
			fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", strings.TrimSpace("--"+o.Name+" "+strings.ReplaceAll(o.Placeholder, "|", `\|`)), def, reload, tableCell(o.Usage))
		}
	}
	fmt.Fprintf(&b, "\n## %s\n\nThese are flags only. See [Replace another router](replace-a-router.md).\n\n| flag | what it does |\n|---|---|\n", config.RouterFlagsTitle)
	for _, o := range config.RouterOptions() {
		fmt.Fprintf(&b, "| `--%s %s` | %s |\n", o.Name, o.Placeholder, o.Usage)
	}
	checkGenerated(t, "docs/flags.md", b.String())
}

func TestManualListsSteeringFields(t *testing.T) {
	page := readPage(t, repository+"docs/security.md")
	for _, field := range bodyfilter.SteeringFields() {
		if !strings.Contains(page, "`"+field+"`") {
			t.Errorf("docs/security.md does not list the steering field %s", field)
		}
	}
}

func TestManualListsTheKeysOfABackend(t *testing.T) {
	page := readPage(t, repository+"docs/engines.md")
	for _, key := range discovery.BackendKeys() {
		if !regexp.MustCompile("(?m)^\\| [^|]*`" + key + "`").MatchString(page) {
			t.Errorf("docs/engines.md has no row for the key %s", key)
		}
	}
}

// metricDescription parses prometheus.Desc.String, the only access to a description.
var metricDescription = regexp.MustCompile(`fqName: "(kvca_\w+)", help: ("(?:[^"\\]|\\.)*"),.* constLabels: \{(.*)\}, variableLabels: \{(.*)\}\}`)

// The table comes from descriptions, not from a scrape, so it includes the metrics that
// have no series yet.
func TestManualListsMetrics(t *testing.T) {
	n := nodeWithAllFeatures(t)
	descriptions := make(chan *prometheus.Desc)
	go func() { n.Metrics().Describe(descriptions); close(descriptions) }()
	var rows []string
	for d := range descriptions {
		m := metricDescription.FindStringSubmatch(d.String())
		if m == nil {
			continue
		}
		help, _ := strconv.Unquote(m[2])
		names := regexp.MustCompile(`="[^"]*"`).ReplaceAllString(m[3], "") + "," + m[4]
		labels := strings.FieldsFunc(names, func(r rune) bool { return r == ',' })
		slices.Sort(labels)
		rows = append(rows, fmt.Sprintf("| `%s` | %s | %s |\n", m[1], strings.Join(labels, ", "), tableCell(help)))
	}
	if len(rows) < 100 {
		t.Fatalf("found only %d metrics", len(rows))
	}
	slices.Sort(rows)
	checkGenerated(t, "docs/metrics.md", "\n| metric | labels | meaning |\n|---|---|---|\n"+strings.Join(slices.Compact(rows), ""))
}

// nodeWithAllFeatures runs a node with every part that registers metrics. It serves no
// request, so it sends no trace.
func nodeWithAllFeatures(t *testing.T) *running {
	t.Helper()
	cert, key, _ := simtest.CertificateFiles(t)
	return run(t, map[string][]string{
		"gossip": {"127.0.0.1:0"}, "link": {"127.0.0.1:0"}, "tls-cert": {cert}, "tls-key": {key},
		"keys-file":      {simtest.WriteFile(t, "keys.yaml", "anonymous: {}\n")},
		"agents-file":    {simtest.WriteFile(t, "agents", "agent-1 0123456789abcdef0123456789abcdef gpu-1\n")},
		"discover":       {"file:" + simtest.WriteFile(t, "backends.yaml", "[]\n")},
		"access-log":     {filepath.Join(t.TempDir(), "access.log")},
		"trace-endpoint": {"http://127.0.0.1:1"}, "trace-ratio": {"0"},
	})
}

var (
	codeBlock    = regexp.MustCompile("(?ms)^```.*?^```$")
	markdownLink = regexp.MustCompile(`\]\(([^)\s#]*)#?([^)\s]*)\)`)
	heading      = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor  = regexp.MustCompile(`[^a-z0-9_ -]`)
	sourcePath   = regexp.MustCompile("(?:`| \\./)((?:bench|cluster|cmd|deploy|docs|proxy|router|state)/[\\w./-]*\\w)[` ]")
)

// anchors returns the link targets that a page's headings make.
func anchors(page string) (list []string) {
	for _, h := range heading.FindAllStringSubmatch(codeBlock.ReplaceAllString(page, ""), -1) {
		list = append(list, strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-"))
	}
	return list
}

func manualPages(t *testing.T) []string {
	t.Helper()
	var pages []string
	err := filepath.WalkDir(repository+"docs", func(file string, _ fs.DirEntry, err error) error {
		if filepath.Ext(file) == ".md" {
			pages = append(pages, file)
		}
		return err
	})
	if err != nil || len(pages) == 0 {
		t.Fatalf("found %d pages: %v", len(pages), err)
	}
	return pages
}

// experimentPages describe experiments beside their code, and their results.
var experimentPages = []string{
	repository + "bench/lab/results/README.md", repository + "bench/lab/study/README.md", repository + "bench/lab/versus/README.md",
	repository + "bench/README.md", repository + "bench/coverage.md", repository + "cmd/kvca/test/admissiontest/README.md",
	repository + "bench/sim/benchmark/README.md", repository + "bench/sim/plan/README.md",
}

func TestManualLinksResolve(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	for _, page := range slices.Concat(manualPages(t), experimentPages, []string{repository + "README.md", repository + "CHANGELOG.md"}) {
		for _, link := range markdownLink.FindAllStringSubmatch(codeBlock.ReplaceAllString(readPage(t, page), ""), -1) {
			target, anchor := page, link[2]
			if strings.Contains(link[1], "://") {
				continue
			} else if link[1] != "" {
				target = filepath.Join(filepath.Dir(page), link[1])
			}
			checkLink(t, page, target, anchor)
		}
	}
}

func checkLink(t *testing.T, from, target, anchor string) {
	t.Helper()
	if _, err := os.Stat(target); err != nil {
		t.Errorf("%s: %v", from, err)
	} else if anchor != "" && !slices.Contains(anchors(readPage(t, target)), anchor) {
		t.Errorf("%s: %s has no heading #%s", from, target, anchor)
	}
}

func TestManualResultsNameTheirCommits(t *testing.T) {
	commit := regexp.MustCompile(`(?i)\b(kvca:?|at) (\S+\.)?[0-9a-f]{7,8}\b`)
	for _, pattern := range []string{"*.txt", "*.md", "*/*.md"} {
		files, _ := filepath.Glob(repository + "bench/lab/results/" + pattern)
		if len(files) == 0 {
			t.Errorf("found no results %s", pattern)
		}
		for _, file := range files {
			isOutput := filepath.Base(file) != "README.md"
			if isOutput && !commit.MatchString(readPage(t, file)) {
				t.Errorf("%s names no commit: measure a binary that make has built", file)
			}
		}
	}
}

func TestManualNamesPathsThatExist(t *testing.T) {
	for _, page := range append(manualPages(t), experimentPages...) {
		for _, path := range sourcePath.FindAllStringSubmatch(readPage(t, page), -1) {
			if _, err := os.Stat(repository + path[1]); err != nil {
				t.Errorf("%s: %v", page, err)
			}
		}
	}
}

func TestManualIndexLinksEveryPage(t *testing.T) {
	index := readPage(t, repository+"docs/README.md")
	for _, page := range manualPages(t) {
		if name := strings.TrimPrefix(page, repository+"docs/"); name != "README.md" && !strings.Contains(index, "("+name+")") {
			t.Errorf("docs/README.md does not link to %s", name)
		}
	}
}

// To meet a limit, leave out topics. Don't compress sentences.
func TestManualIsShort(t *testing.T) {
	const maxTotalWords, maxMedianWords = 55_000, 1_000
	var counts []int
	total := 0
	for _, page := range append(manualPages(t), repository+"README.md") {
		words := len(strings.Fields(readPage(t, page)))
		counts = append(counts, words)
		total += words
	}
	if total > maxTotalWords {
		t.Errorf("README.md and docs have %d words: want at most %d", total, maxTotalWords)
	}
	slices.Sort(counts)
	median := float64(counts[(len(counts)-1)/2]+counts[len(counts)/2]) / 2
	if median > maxMedianWords {
		t.Errorf("the median page has %v words: want at most %d", median, maxMedianWords)
	}
}

func TestManualListsDependencies(t *testing.T) {
	page := readPage(t, repository+"docs/dev/development.md")
	// Indirect requirements end in a comment. Submodules are identified by their first two path
	// elements.
	direct := regexp.MustCompile(`(?m)^\t(?:github.com/)?([^/\s]+/(?:x/)?[^/\s]+)\S* v\S+$`).FindAllStringSubmatch(readPage(t, repository+"go.mod"), -1)
	if len(direct) == 0 {
		t.Fatal("found no dependencies")
	}
	for _, module := range direct {
		if !strings.Contains(page, module[1]) {
			t.Errorf("docs/dev/development.md does not list the dependency %s", module[1])
		}
	}
}

func TestManualHasTheRunbookOfEachAlert(t *testing.T) {
	alerts := strings.Split(readPage(t, repository+"deploy/prometheus/alerts.yaml"), "- alert: ")[1:]
	if len(alerts) == 0 {
		t.Fatal("found no alerts")
	}
	for _, alert := range alerts {
		if name, _, _ := strings.Cut(alert, "\n"); !strings.Contains(alert, `runbook_url: "file:///usr/share/doc/kvca/docs/`) {
			t.Errorf("%s has no runbook_url like the others", name)
		}
	}
}

// The test covers links in the program's messages, the alerts, both dashboards, the examples in
// deploy, and the comments of code and scripts.
func TestManualHasEachPageThatAnotherFileNames(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	pageName := regexp.MustCompile(`docs/((?:dev/)?[a-z-]+\.md)(?:#([\w-]+))?`)
	extensions := strings.Fields(".go .tmpl .js .html .json .yaml .tpl .txt .service .py .sh")
	count := 0
	for _, folder := range strings.Fields("bench cluster cmd deploy internal proxy router state") {
		err := filepath.WalkDir(repository+folder, func(file string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.IsDir() && (entry.Name() == "testdata" || strings.HasPrefix(entry.Name(), ".")):
				return fs.SkipDir
			case !slices.Contains(extensions, filepath.Ext(file)):
				return nil
			}
			for _, link := range pageName.FindAllStringSubmatch(readPage(t, file), -1) {
				count++
				checkLink(t, file, repository+"docs/"+link[1], link[2])
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if count == 0 {
		t.Error("found no file that names a page")
	}
	for _, name := range regexp.MustCompile(`[a-z-]+\.md`).FindAllString(readPage(t, repository+openAPIFile), -1) {
		checkLink(t, openAPIFile, repository+"docs/"+name, "")
	}
}
