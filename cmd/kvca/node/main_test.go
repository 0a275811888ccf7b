package node

import (
	"os"
	"os/signal"
	"syscall"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestMain(m *testing.M) {
	// The first call starts goroutines that never end, which must not belong to virtual time.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	simtest.RunAndCheckLeaks(m)
}
