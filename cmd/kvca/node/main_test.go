package node

import (
	"os"
	"os/signal"
	"syscall"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestMain(m *testing.M) {
	// The first call to signal.Notify starts goroutines that never end. They must not belong to a
	// synctest bubble.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	simtest.RunAndCheckLeaks(m)
}
