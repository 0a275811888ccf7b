// Package random is the generator behind a node's jitter and ties. It is the generator of
// math/rand/v2, unless a test that runs whole nodes in a process of its own has replaced it, so
// that a run can be repeated. It makes no secrets.
package random

import (
	"math/rand/v2"
	"sync/atomic"
)

// replacement is nil outside of such tests.
var replacement atomic.Pointer[rand.Source]

// Replace makes all further numbers of the process come from a source, which must be safe for concurrent use.
// nil brings back the usual one.
func Replace(source rand.Source) {
	if source == nil {
		replacement.Store(nil)
		return
	}
	replacement.Store(&source)
}

// Uint64 returns 64 random bits.
func Uint64() uint64 {
	if source := replacement.Load(); source != nil {
		return (*source).Uint64()
	}
	return rand.Uint64()
}

type current struct{}

func (current) Uint64() uint64 { return Uint64() }

// generator has no state beside its source, so all goroutines may use it.
var generator = rand.New(current{})

// Float64 returns a number from 0 up to 1, without 1.
func Float64() float64 { return generator.Float64() }

// N returns a number from 0 up to n, without n. n must be positive.
func N[Int ~int | ~int64](n Int) Int { return Int(generator.Int64N(int64(n))) }

// Shuffle puts a list into a random order.
func Shuffle[T any](list []T) {
	generator.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
}
