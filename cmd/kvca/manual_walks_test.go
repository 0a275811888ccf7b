//go:build unix

package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// codeBlocks joins a page's code blocks of one language.
func codeBlocks(page, language string) (text string) {
	for _, block := range regexp.MustCompile("(?ms)^```"+language+"\n(.*?)^```$").FindAllStringSubmatch(page, -1) {
		text += block[1]
	}
	return text
}

// withFreePorts replaces each of the manual's usual ports by a free one.
func withFreePorts(t *testing.T, script string) string {
	usual := []string{"8000", "8001", "8080", "8081", "8082", "8083", "7946", "7947", "7948", "7949"}
	free, err := testbed.FreePorts(len(usual))
	if err != nil {
		t.Fatal(err)
	}
	return regexp.MustCompile(strings.Join(usual, "|")).ReplaceAllStringFunc(script, func(port string) string {
		return strconv.Itoa(free[slices.Index(usual, port)])
	})
}

// runScript runs bash in a directory where bin/kvca is this program, and returns its standard
// output.
func runScript(t *testing.T, script string) string {
	folder := t.TempDir()
	self, err := os.Executable()
	if err := errors.Join(err, os.Mkdir(filepath.Join(folder, "bin"), 0o700), os.Symlink(self, filepath.Join(folder, "bin/kvca"))); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var out, errs strings.Builder
	shell := exec.CommandContext(ctx, "bash", "-ec", script)
	shell.Dir = folder
	shell.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + folder}
	shell.Stdout, shell.Stderr = &out, &errs
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	shell.WaitDelay = 5 * time.Second
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	if err := shell.Wait(); err != nil || strings.Contains(errs.String(), "DATA RACE") {
		syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) // stop the nodes that the script has left running
		t.Fatalf("%v:\n%s%s", err, &out, &errs)
	}
	return out.String()
}

func needBashAndCurl(t *testing.T) {
	t.Helper()
	for _, tool := range []string{"bash", "curl"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("the page needs %s", tool)
		}
	}
}

func TestManualFirstRequestPrintsWhatItShows(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	needBashAndCurl(t)
	page := readPage(t, repository+"docs/first-request.md")
	got, want := runScript(t, withFreePorts(t, codeBlocks(page, "sh"))), codeBlocks(page, "text")
	answer := regexp.MustCompile(`(?m)^\{.*"message":\{"role":"assistant","content":".*\}\n?`).FindString(got)
	if answer == "" {
		t.Errorf("the commands print no chat's answer:\n%s", got)
	}
	got = strings.Replace(got, answer, "", 1)
	anyBackend := regexp.MustCompile(`sim-\d`)
	if anyBackend.ReplaceAllString(got, "") != anyBackend.ReplaceAllString(want, "") || want == "" {
		t.Errorf("the commands print\n%s\nand the page shows\n%s", got, want)
	}
}

func TestManualRevokesALeakedKey(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	needBashAndCurl(t)
	page, _, _ := strings.Cut(readPage(t, repository+"docs/keys-and-usage.md"), "\n## Rotate a key")
	start, steps, _ := strings.Cut(page, "\n## Create a key")
	serve := regexp.MustCompile(`kvca serve --backend \S+(.*)`).ReplaceAllString(codeBlocks(start, "sh"),
		"bin/kvca serve --simulate 1 --listen 127.0.0.1:8080 $1 2>log &")
	got := runScript(t, withFreePorts(t, `kvca() { bin/kvca "$@"; }
		export KVCA_ADMIN=127.0.0.1:8081
		`+serve+`
		until curl -sf -o /dev/null $KVCA_ADMIN/readyz; do kill -0 $!; sleep 0.2; done
		cp acme.key leaked.key
		try() { curl -sS -o /dev/null -w '%{http_code}\n' -H "Authorization: Bearer $(cat $1)" 127.0.0.1:8080/v1/models; }
		try leaked.key
		`+codeBlocks(steps, "sh")+"try leaked.key; try alice.key; kvca key list; kill $!; wait"))
	if !regexp.MustCompile(`(?ms)\A200$.*^Revoked the key .*^401\n200$.*^acme +\w+ .*alice +2099-0`).MatchString(got) {
		t.Errorf("want 200, the revocation, 401, 200 for the new key, and that key in the list:\n%s", got)
	}
}
