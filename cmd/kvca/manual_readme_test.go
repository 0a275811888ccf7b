//go:build unix

package main

import (
	"regexp"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// readmePauses stand for a reader's pause after each command that README starts in the background, in their order.
var readmePauses = []string{"8000/health", "8001/health", "8081/readyz", "8083/readyz"}

func TestManualReadmeServesAChatAndFormsACluster(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	needBashAndCurl(t)
	page := readPage(t, repository+"README.md")
	steps := strings.SplitAfter(codeBlocks(page, "sh"), "&\n")
	if len(steps) != len(readmePauses)+1 {
		t.Fatalf("README starts %d processes, want %d", len(steps)-1, len(readmePauses))
	}
	for i, address := range readmePauses {
		steps[i] += "until curl -sf -o /dev/null 127.0.0.1:" + address + "; do kill -0 $!; sleep 0.2; done\n"
	}
	script := "cat > kvca.yaml <<'END'\n" + codeBlocks(page, "yaml") + "END\n" + strings.Join(steps, "") + "kill $(jobs -p)\nwait\n"
	got := runScript(t, withFreePorts(t, script))
	for _, want := range []string{`"role":"assistant"`, codeBlocks(page, "text")} {
		if want == "" || !strings.Contains(got, want) {
			t.Errorf("the commands print\n%s\nwant %q in that", got, want)
		}
	}
}

func TestManualReadmeNamesTheLatestRelease(t *testing.T) {
	latest := regexp.MustCompile(`(?m)^## (\d\S+)`).FindStringSubmatch(readPage(t, repository+"CHANGELOG.md"))[1]
	if want := "[release](CHANGELOG.md) is " + latest; !strings.Contains(readPage(t, repository+"README.md"), want) {
		t.Errorf("README does not say %q", want)
	}
}

func TestChartAndManifestsCarryTheLatestRelease(t *testing.T) {
	for file, keys := range map[string][]string{
		"deploy/helm/kvca/Chart.yaml":          {"\nversion", "\nappVersion"},
		"deploy/kubernetes/kustomization.yaml": {" newTag"},
	} {
		for _, key := range keys {
			if want := key + ": " + latestRelease + "\n"; !strings.Contains(readPage(t, repository+file), want) {
				t.Errorf("%s does not say %q", file, strings.TrimSpace(want))
			}
		}
	}
}
