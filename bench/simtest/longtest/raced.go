//go:build race

package simtest

// Raced reports whether the race detector is on.
const Raced = true
