package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// compareGoNames prints the incompatible changes that apidiff finds in the module's packages outside
// internal folders, and fails if there are any.
func compareGoNames(ctx context.Context, w io.Writer, apidiff, releaseTree, currentTree string) error {
	folder, err := os.MkdirTemp("", "kvca-compat-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(folder)
	exports := filepath.Join(folder, "release")
	if _, err := runIn(ctx, releaseTree, apidiff, "-m", "-w", exports, "kvca"); err != nil {
		return err
	}
	// apidiff exits with 0 whatever it finds.
	changes, err := runIn(ctx, currentTree, apidiff, "-m", "-incompatible", exports, "kvca")
	if err != nil {
		return err
	}
	changes = strings.Join(slices.DeleteFunc(strings.Split(changes, "\n"), isMove), "\n")
	if changes == "" {
		fmt.Fprintln(w, "ok      exported Go names: no incompatible change")
		return nil
	}
	fmt.Fprintf(w, "BROKEN  exported Go names:\n%s\n", changes)
	return errors.New("exported Go names of the release have changed")
}

var changedType = regexp.MustCompile(`^- \S+: changed from (.*) to (.*)$`)

// isMove reports whether a line of apidiff is about a type that has moved into an internal package, or one that mentions
// such a type. apidiff can't follow the alias that it has left, so compareTypes judges these.
func isMove(line string) bool {
	m := changedType.FindStringSubmatch(line)
	return m != nil && (m[1] == m[2] || strings.Contains(m[2], "/internal/"))
}

// runIn returns a program's trimmed standard output, or an error with its standard error.
func runIn(ctx context.Context, folder, program string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = folder
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run %s in %s: %w: %s", program, folder, err, &stderr)
	}
	return strings.TrimSpace(string(output)), nil
}
