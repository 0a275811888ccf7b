//go:build study

package heuristic

import (
	"os"
	"slices"
	"strings"
)

var without = strings.Fields(os.Getenv(Variable))

// Uses reports whether the heuristic of that name applies. The name must be a string literal, so that a test can list all names.
func Uses(name string) bool { return !slices.Contains(without, name) }

// LeaveOut switches off the heuristics whose names are given with spaces between them, and switches on all others.
// No other goroutine may call Uses meanwhile.
func LeaveOut(names string) error {
	without = strings.Fields(names)
	return nil
}
