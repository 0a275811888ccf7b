package main

import (
	"bytes"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestLinksOfThePackagedManualLeadToPackagedFiles(t *testing.T) {
	r := example(t, "1.2.3")
	r.root = "../.."
	stage := t.TempDir()
	files, err := r.stageDocuments(stage)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.stage(stage); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"README.md", "README.md.gz", "changelog.gz", "copyright"} {
		files = append(files, packedFile{name: debDocs + name, from: filepath.Join(stage, name)})
	}
	packaged := make(map[string]bool)
	for _, f := range files {
		for name := f.name; name != "."; name = path.Dir(name) {
			packaged[name] = true
		}
	}
	for _, f := range files {
		text, err := os.ReadFile(f.from)
		if err != nil {
			t.Fatal(err)
		}
		for _, link := range relativeLink.FindAllStringSubmatch(string(text), -1) {
			if target := path.Join(path.Dir(f.name), link[1], link[2]); path.Ext(f.name) == ".md" && !packaged[target] {
				t.Errorf("%s links to %s: add its folder to release.documents, or name it without a link", f.name, target)
			}
		}
	}
}

// somePackage is a package of a program and a configuration file.
func somePackage(t *testing.T) *debPackage {
	t.Helper()
	dir := t.TempDir()
	write(t, filepath.Join(dir, "program"), strings.Repeat("program ", 1000))
	write(t, filepath.Join(dir, "settings"), "listen: :80\n")
	return &debPackage{
		version: "1.2.3", arch: "all", scripts: debScripts("../.."), date: time.Unix(1790000000, 0).UTC(),
		files: []packedFile{
			{name: "usr/bin/kvca", from: filepath.Join(dir, "program"), mode: 0o755},
			{name: "etc/kvca/kvca.yaml", from: filepath.Join(dir, "settings"), mode: 0o644, config: true},
		},
	}
}

func TestPackagesOfEqualFilesAreEqual(t *testing.T) {
	var made [][]byte
	for range 2 {
		name := filepath.Join(t.TempDir(), "kvca.deb")
		if err := somePackage(t).write(name); err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		made = append(made, text)
	}
	if !bytes.Equal(made[0], made[1]) {
		t.Error("two packages of equal files differ")
	}
}

func TestDpkgReadsThePackage(t *testing.T) {
	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		t.Skip("there is no dpkg-deb here")
	}
	name := filepath.Join(t.TempDir(), "kvca.deb")
	if err := somePackage(t).write(name); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args []string
		want []string
	}{
		{[]string{"--field", name}, []string{"Package: kvca\n", "Version: 1.2.3\n", "Installed-Size: 7\n", "\n its prompt."}},
		{[]string{"--info", name, "conffiles"}, []string{"/etc/kvca/kvca.yaml\n"}},
		{[]string{"--info", name, "md5sums"}, []string{"  usr/bin/kvca\n"}},
		{[]string{"--contents", name}, []string{"drwxr-xr-x root/root", "./usr/bin/\n", "-rwxr-xr-x root/root", "./etc/kvca/kvca.yaml\n"}},
	} {
		out, err := exec.CommandContext(t.Context(), "dpkg-deb", c.args...).CombinedOutput()
		for _, want := range c.want {
			if err != nil || !strings.Contains(string(out), want) {
				t.Errorf("dpkg-deb %v: %v, no %q in\n%s", c.args, err, want, out)
			}
		}
	}
}
