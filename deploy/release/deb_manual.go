package main

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
)

const debDocs = "usr/share/doc/kvca/"

// relativeLink matches the start of a Markdown link to a file: the steps up, then the rest of the path.
var relativeLink = regexp.MustCompile(`\]\(((?:\.\./)*)([^):#\s]+)[)#]`)

// debDocument returns where a file of the repository is below debDocs.
func debDocument(name string) string {
	switch name {
	case "CHANGELOG.md":
		return "changelog.gz"
	case "README.md":
		return "README.md.gz"
	case "LICENSE":
		return "copyright"
	}
	if example, is := strings.CutPrefix(name, "deploy/"); is {
		return "examples/" + example
	}
	return name
}

// stageManual returns a package's documents. It writes the pages below stage.
func (r *release) stageManual(stage string) ([]packedFile, error) {
	names, err := r.documents()
	if err != nil {
		return nil, err
	}
	var files []packedFile
	for _, name := range names {
		folder := r.root
		if path.Ext(name) == ".md" {
			folder = stage
			if err := r.relink(name, stage); err != nil {
				return nil, err
			}
		}
		files = append(files, packedFile{name: debDocs + debDocument(name), from: filepath.Join(folder, name), mode: 0o644})
	}
	return files, nil
}

// relink copies a page below stage, with links to where the package has their targets.
func (r *release) relink(name, stage string) error {
	page, err := os.ReadFile(filepath.Join(r.root, name))
	if err != nil {
		return err
	}
	text := relativeLink.ReplaceAllStringFunc(string(page), func(link string) string {
		parts := relativeLink.FindStringSubmatch(link)
		if path.Join(path.Dir(name), parts[1]) != "." {
			return link // only files and folders at the root have other names
		}
		return strings.Replace(link, parts[2], debDocument(parts[2]), 1)
	})
	to := filepath.Join(stage, name)
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	return os.WriteFile(to, []byte(text), 0o644)
}
