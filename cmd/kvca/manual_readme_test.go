//go:build unix

package main

import (
	"regexp"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestManualReadmeServesAChat(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	needBashAndCurl(t)
	serve, request, found := strings.Cut(codeBlocks(readPage(t, repository+"README.md"), "sh"), "&\n")
	if !found {
		t.Fatal("README starts no node")
	}
	// The README assumes that the reader has two engines already, and pauses after starting the
	// node. The variables move the default ports to free ones.
	got := runScript(t, withFreePorts(t, `await() { until curl -sf -o /dev/null 127.0.0.1:$1; do kill -0 $!; sleep 0.2; done; }
		for port in 8000 8001; do
			bin/kvca simulate-engine --listen 127.0.0.1:$port &
			await $port/health
		done
		export KVCA_LISTEN=127.0.0.1:8080 KVCA_ADMIN=127.0.0.1:8081
		`+serve+`&
		await 8081/readyz
		`+request+"kill $(jobs -p); wait"))
	if want := `"role":"assistant"`; !strings.Contains(got, want) {
		t.Errorf("the commands print\n%s\nwant %q in that", got, want)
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
