//go:build study

package heuristic

import "os"

var without = os.Getenv(Variable)

// Uses reports whether the heuristic of that name applies. The name must be a string literal, so that a test can list all names.
func Uses(name string) bool { return name != without }

// LeaveOut switches off the heuristic of that name, and switches on all others. No other goroutine may call Uses meanwhile.
func LeaveOut(name string) error {
	without = name
	return nil
}
