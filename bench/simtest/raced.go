//go:build race

package simtest

// Raced reports whether the race detector is on. It is ten times slower, so single-goroutine tests
// of routing quality use shorter workloads under it.
const Raced = true
