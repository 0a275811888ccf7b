// Package longtest marks the tests that go test -short, go test -race or make test leaves out. It stands apart from package
// simtest so that small packages link nothing more for it.
package longtest

import (
	"os"
	"strings"
	"testing"
)

// SkipIfShort is the first line of a test that takes more than about a tenth of a second.
func SkipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("left out by -short: it takes too long")
	}
}

// SkipIfRaced begins a long test in which the race detector has nothing to find, such as one with a single goroutine.
func SkipIfRaced(t *testing.T) {
	t.Helper()
	if Raced {
		t.Skip("left out by -race: the detector would only make it slow")
	}
}

// SkipUnlessStudies is the first line of a study: a test that judges many seeds or a long simulation.
// make studies runs those, and finds them by their names, so a name that does not begin with TestStudy fails the test.
func SkipUnlessStudies(t *testing.T) {
	t.Helper()
	if !strings.HasPrefix(t.Name(), "TestStudy") {
		t.Fatalf("want a name that begins with TestStudy, got %s: make studies would not run it", t.Name())
	}
	if os.Getenv("KVCATEST_STUDIES") == "" {
		t.Skip("a study: run make studies, or set KVCATEST_STUDIES=1")
	}
}
