// Package longtest marks the tests that go test -short leaves out. It stands apart from package simtest so
// that small packages link nothing more for it.
package longtest

import "testing"

// SkipIfShort is the first line of a test that takes more than about a tenth of a second.
func SkipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes too long for -short")
	}
}
