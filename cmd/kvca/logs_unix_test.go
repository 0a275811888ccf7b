//go:build unix

package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// eachBrokenPipe runs a test twice: with a pipe whose reader has exited, and with a full pipe.
func eachBrokenPipe(t *testing.T, test func(t *testing.T, pipe *os.File)) {
	longtest.SkipIfShort(t)
	t.Parallel()
	for _, state := range []string{"closed", "stalled"} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			reader, pipe, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			defer pipe.Close()
			defer reader.Close()
			if state == "closed" {
				reader.Close()
			} else {
				fillPipe(t, pipe)
			}
			test(t, pipe)
		})
	}
}

func fillPipe(t *testing.T, pipe *os.File) {
	fd := int(pipe.Fd())
	err := syscall.SetNonblock(fd, true)
	for err == nil {
		_, err = syscall.Write(fd, []byte("\n"))
	}
	if !errors.Is(err, syscall.EAGAIN) || syscall.SetNonblock(fd, false) != nil {
		t.Fatal(err)
	}
}

// startProgram runs kvca as a process with both outputs on a pipe. wait returns how the process
// exited, and kills the process if it takes too long.
func startProgram(t *testing.T, pipe *os.File, args ...string) (process *os.Process, wait func() string) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), self, args...)
	cmd.Args[0], cmd.Stdout, cmd.Stderr = "bin/kvca", pipe, pipe // see TestMain
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return cmd.Process, func() string {
		defer time.AfterFunc(2*waitLimit, func() { _ = cmd.Process.Kill() }).Stop()
		_ = cmd.Wait() // the process state has more detail
		return cmd.ProcessState.String()
	}
}

func expectCleanStop(t *testing.T, process *os.Process, wait func() string) {
	t.Helper()
	_ = process.Signal(syscall.SIGTERM) // if the process has already exited, wait reports that
	if got := wait(); got != "exit status 0" {
		t.Errorf("after SIGTERM: %s", got)
	}
}

func TestNodeRunsAndStopsWithoutItsLogsReader(t *testing.T) {
	eachBrokenPipe(t, func(t *testing.T, pipe *os.File) {
		var checks atomic.Int64
		engine := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/health" {
				checks.Add(1)
			}
		}))
		defer engine.Close()
		process, wait := startProgram(t, pipe, "serve", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--backend", engine.URL, "--health-interval", "20ms")
		waitFor(t, "health checks", func() bool { return checks.Load() >= 3 })
		expectCleanStop(t, process, wait)
	})
}

func TestNodeFailsWithItsExitCodeWithoutItsLogsReader(t *testing.T) {
	eachBrokenPipe(t, func(t *testing.T, pipe *os.File) {
		_, wait := startProgram(t, pipe, "serve", "--policy", "none")
		if got := wait(); got != "exit status 1" {
			t.Error(got)
		}
	})
}

func TestAgentsEngineRunsWithoutItsLogsReader(t *testing.T) {
	eachBrokenPipe(t, func(t *testing.T, pipe *os.File) {
		node := httptest.NewServer(http.NotFoundHandler())
		defer node.Close()
		done := filepath.Join(t.TempDir(), "done")
		engine := fmt.Sprintf("seq 30000 && seq 30000 >&2 && touch %q && exec sleep 1000", done) // more than a pipe holds
		process, wait := startProgram(t, pipe, "agent", "--node", node.Listener.Addr().String(), "--backend", "gpu-1",
			"--token-file", simtest.WriteFile(t, "token", strings.Repeat("t", 32)), "--", "sh", "-c", engine)
		waitFor(t, "an engine that has written its output", func() bool {
			_, err := os.Stat(done)
			return err == nil
		})
		expectCleanStop(t, process, wait)
	})
}
