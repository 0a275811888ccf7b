//go:build !study

package heuristic

import "errors"

// Uses reports whether the heuristic of that name applies. The name must be a string literal, so that a test can list all names.
func Uses(string) bool { return true }

// LeaveOut fails in this build.
func LeaveOut(string) error { return errors.New(`leave out a heuristic: build with the tag "study"`) }
