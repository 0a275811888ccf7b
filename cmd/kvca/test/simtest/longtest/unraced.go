//go:build !race

package longtest

// Raced reports whether the race detector is on.
const Raced = false
