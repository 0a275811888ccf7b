package main

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// releaseHeading matches a release in the changelog, with its number and its commit.
var releaseHeading = regexp.MustCompile("(?m)^## (\\d\\S+)(?: \\(`(\\w+)`\\))?")

func TestVersionBeginsWithTheChangelogsLatestRelease(t *testing.T) {
	release := releaseHeading.FindStringSubmatch(readPage(t, repository+"CHANGELOG.md"))[1]
	if got := buildInfo().Version; !strings.HasPrefix(got, release+"+") {
		t.Errorf("the version is %s, and the changelog's latest release %s: correct latestRelease", got, release)
	}
}

func TestEachReleasesCommitReportsItsOwnNumber(t *testing.T) {
	releases := releaseHeading.FindAllStringSubmatch(readPage(t, repository+"CHANGELOG.md"), -1)
	if exec.Command("git", "cat-file", "-e", releases[len(releases)-1][2]).Run() != nil {
		t.Skip("the test needs git and the repository's history")
	}
	for i, r := range releases {
		number, commit := r[1], r[2]
		if i == 0 && commit == "" {
			continue // this is the release's own commit, which can't contain its hash
		}
		source, err := exec.Command("git", "show", commit+":cmd/kvca/version.go").Output()
		hasNumber := commit != "" && strings.Contains(string(source), `const latestRelease = "`+number+`"`)
		if err != nil || !hasNumber {
			t.Errorf("the changelog names the commit %q as %s: want the commit that set latestRelease to that number, as docs/dev/contributing.md says (git: %v)", commit, number, err)
		}
	}
}

func TestPackagesRejectAVersionOfAnotherRelease(t *testing.T) {
	if _, err := exec.LookPath("make"); err != nil {
		t.Skip("the test needs make")
	}
	for version, isAccepted := range map[string]bool{latestRelease: true, latestRelease + "+1": true, latestRelease + "-1": true, latestRelease + "1": false, "99.0.0": false} {
		for _, target := range []string{"release", "deb"} {
			out, err := exec.Command("make", "-n", "-C", repository, target, "VERSION="+version).CombinedOutput()
			if (err == nil) != isAccepted || strings.Contains(string(out), "latestRelease") == isAccepted {
				t.Errorf("make %s VERSION=%s: %v\n%s", target, version, err, out)
			}
		}
	}
}
