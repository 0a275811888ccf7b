package longtest

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// Seed returns the seed for a test's random numbers, and logs it. It is the seed of the property
// tests, RAPID_SEED, which make test fixes. Without that variable, or with 0, each call gives a new
// one.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed, _ := strconv.ParseUint(os.Getenv("RAPID_SEED"), 0, 64) // package rapid refuses a malformed one
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("seed %d", seed)
	return seed
}
