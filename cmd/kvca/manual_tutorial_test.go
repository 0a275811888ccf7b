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

// runScript runs bash in a folder where bin/kvca is this program, and returns its standard output.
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
	shell.Env = []string{"PATH=" + os.Getenv("PATH")}
	shell.Stdout, shell.Stderr = &out, &errs
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	shell.WaitDelay = 5 * time.Second
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	if err := shell.Wait(); err != nil || strings.Contains(errs.String(), "DATA RACE") {
		syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) // the nodes that the script has left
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

func TestTutorialPrintsWhatItShows(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	needBashAndCurl(t)
	page := readPage(t, repository+"docs/tutorial.md")
	got, want := runScript(t, withFreePorts(t, codeBlocks(page, "sh"))), codeBlocks(page, "text")
	anyBackend := regexp.MustCompile(`sim-\d`)
	if anyBackend.ReplaceAllString(got, "") != anyBackend.ReplaceAllString(want, "") || want == "" {
		t.Errorf("the commands print\n%s\nand the page shows\n%s", got, want)
	}
}
