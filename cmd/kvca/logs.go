package main

import (
	"io"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"kvca/internal/logbuffer"
)

const (
	// logBufferBytes holds about 20,000 lines, such as the lines of a start with thousands of
	// backends.
	logBufferBytes = 4 << 20
	// logFlushTimeout bounds the wait for the last lines at the exit.
	logFlushTimeout = 2 * time.Second
)

// isDaemon reports whether a command line runs serve or agent. Other commands end when their reader
// does, as in `kvca status | head`.
func isDaemon(args []string) bool {
	return len(args) > 1 && (args[1] == "serve" || args[1] == "agent")
}

// surviveClosedOutput makes a write to a closed standard output or error fail, where it would kill
// the process. An engine that the agent starts would inherit signal.Ignore.
func surviveClosedOutput() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

// reportInTime is report for a writer that may have stalled.
func reportInTime(w io.Writer, err error) int {
	buffer := logbuffer.New(w, logBufferBytes)
	defer buffer.Close(logFlushTimeout)
	return report(buffer, err)
}

// logGaps writes a line to log after each gap in an output.
func logGaps(output *logbuffer.Writer, log *slog.Logger) {
	output.OnRecovery(func(lost int64) {
		log.Error("log lines were lost: the output was closed, full or too slow", "lines", lost)
	})
}
