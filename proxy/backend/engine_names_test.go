package backend

import (
	"go/scanner"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Engine-specific code belongs in proxy/backend/dialect. Comments may still mention engines as
// examples.
func TestCodeMentionsNoSpecificEngine(t *testing.T) {
	engineName := regexp.MustCompile(`(?i:vllm|sglang|llama|tensorrt|trtllm|lmcache)|TGI|\btgi`)
	files, err := filepath.Glob("*.go")
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d files: %v", len(files), err)
	}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		source, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		file := token.NewFileSet().AddFile(name, -1, len(source))
		var s scanner.Scanner
		s.Init(file, source, nil, 0)
		for at, kind, text := s.Scan(); kind != token.EOF; at, kind, text = s.Scan() {
			if engineName.MatchString(text) {
				t.Errorf("%s: %s names an engine: want a member of dialect.Dialect", file.Position(at), text)
			}
		}
	}
}
