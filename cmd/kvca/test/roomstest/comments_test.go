package roomstest

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// fileOpening matches a comment outside any declaration whose subject is its own file.
var fileOpening = regexp.MustCompile(`(?m)^// This file\b.*`)

func TestNoCommentStartsWithThisFile(t *testing.T) {
	tree := os.DirFS(repository)
	err := fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && name != "." && strings.HasPrefix(entry.Name(), ".") {
			return fs.SkipDir
		}
		if entry.IsDir() || path.Ext(name) != ".go" {
			return nil
		}
		source, err := fs.ReadFile(tree, name)
		if opening := fileOpening.Find(source); opening != nil {
			t.Errorf("%s has %q: put a term into the package comment, and a rule into the comment of its declaration", name, opening)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
