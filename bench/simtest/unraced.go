//go:build !race

package simtest

// Raced is whether the race detector looks on.
const Raced = false
