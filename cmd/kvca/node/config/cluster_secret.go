package config

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"kvca/cluster/secret"
	"kvca/internal/document"
	"kvca/internal/filewatch"
)

// ClusterSecretFile is the file of --cluster-secret-file, for secret.Open. It rejects a version in
// which a line is a variable's name.
type ClusterSecretFile struct{ *filewatch.Watcher }

// NewClusterSecretFile reads nothing yet.
func NewClusterSecretFile(path string) ClusterSecretFile {
	return ClusterSecretFile{filewatch.New(secret.MaxFileBytes, path)}
}

// Read implements secret.Files.
func (f ClusterSecretFile) Read() ([][]byte, error) {
	contents, err := f.Watcher.Read()
	if err != nil {
		return nil, err
	}
	return contents, f.check(contents[0])
}

// Run implements secret.Files.
func (f ClusterSecretFile) Run(ctx context.Context, log *slog.Logger, apply func(contents [][]byte) error) {
	f.Watcher.Run(ctx, log, func(contents [][]byte) error {
		if err := f.check(contents[0]); err != nil {
			return err
		}
		return apply(contents)
	})
}

func (f ClusterSecretFile) check(content []byte) error {
	text, _ := document.Plain(content) // random bytes are not text, but are a valid secret
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		if err := document.CheckSecret(line); err != nil && !strings.HasPrefix(line, "#") {
			return fmt.Errorf("line %d of %s %w", i+1, f.Paths()[0], err)
		}
	}
	return nil
}
