package main

import (
	"os"
	"path"
	"path/filepath"
	"testing"
)

func TestLinksOfThePackagedManualLeadToPackagedFiles(t *testing.T) {
	r := example(t, "1.2.3")
	r.root = "../.."
	stage := t.TempDir()
	files, err := r.stageManual(stage)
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
