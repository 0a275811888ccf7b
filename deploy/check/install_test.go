package check

import (
	"context"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

func TestMakeInstallStagesItsFilesAndUninstallRemovesThem(t *testing.T) {
	checkout, stage := t.TempDir(), filepath.Join(t.TempDir(), "a stage")
	if err := os.Symlink(filepath.Dir(program), filepath.Join(checkout, "bin")); err != nil {
		t.Fatal(err)
	}
	pages := fstest.MapFS{"troubleshoot.md": {Data: []byte("a page")}, "dev/architecture.md": {Data: []byte("a page")}}
	if err := os.CopyFS(filepath.Join(checkout, "docs"), pages); err != nil {
		t.Fatal(err)
	}
	makefile, err := filepath.Abs("../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	runMake := func(target string) { // without Go, as under sudo
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		out, err := exec.CommandContext(ctx, "make", "-C", checkout, "-f", makefile, target, "GO=absent", "PREFIX=/opt/kvca", "DESTDIR="+stage).CombinedOutput()
		if err != nil {
			t.Fatalf("make %s: %v\n%s", target, err, out)
		}
	}

	runMake("install")
	want := `bin/kvca -rwxr-xr-x
share/bash-completion/completions/kvca -rw-r--r--
share/doc/kvca/docs/dev/architecture.md -rw-r--r--
share/doc/kvca/docs/troubleshoot.md -rw-r--r--
share/fish/vendor_completions.d/kvca.fish -rw-r--r--
share/man/man1/kvca.1 -rw-r--r--
share/zsh/site-functions/_kvca -rw-r--r--`
	if got := listFiles(t, filepath.Join(stage, "opt/kvca")); got != want {
		t.Errorf("installed:\n%s\nwant:\n%s", got, want)
	}
	runMake("uninstall")
	if left := listFiles(t, stage); left != "" {
		t.Errorf("left behind:\n%s", left)
	}
}

// listFiles returns a line with the path and the mode of each file below a folder. An empty file fails the test.
func listFiles(t *testing.T, folder string) string {
	var lines []string
	err := fs.WalkDir(os.DirFS(folder), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		if info.Size() == 0 {
			t.Errorf("%s is empty", path)
		}
		lines = append(lines, path+" "+info.Mode().String())
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(lines, "\n")
}
