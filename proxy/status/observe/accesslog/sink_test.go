package accesslog

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/logbuffer"
)

// fillingDisk accepts the first line of a batch and a part of the next, and then fails.
type fillingDisk struct{}

func (fillingDisk) Write(p []byte) (int, error) {
	return strings.IndexByte(string(p), '\n') + 10, syscall.ENOSPC
}

func TestShortWriteLosesOnlyTheLinesThatItLacks(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		var r Reloadable
		cfg := DefaultConfig()
		cfg.Path, cfg.Output = Stdout, fillingDisk{}
		if err := r.Apply(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			r.Ended(full())
		}
		if err := r.Apply(t.Context(), Config{}); err != nil {
			t.Fatal(err)
		}
		written, lost := count(t, r.metrics.lines), count(t, r.metrics.failed)
		if written != 1 || lost != 2 || r.RecentLoss() != (logbuffer.Loss{Count: 2, Cause: syscall.ENOSPC.Error()}) {
			t.Errorf("%v written and %v lost; status would show %+v", written, lost, r.RecentLoss())
		}
	})
}

// SIGHUP must not wait for a stalled write, or the node could neither reload nor stop.
func TestReopenDuringAWriteIsLeftToTheNextOne(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	s, err := openSink(path, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	s.mu.Lock()
	stalled := time.AfterFunc(time.Minute, s.mu.Unlock)
	if err := s.reopen(s.checked); err != nil || !stalled.Stop() {
		t.Fatalf("reopen waited for the write: %v", err)
	}
	s.mu.Unlock()
	_, err = s.write([]byte("line\n"), s.checked)
	if text, _ := os.ReadFile(path); err != nil || string(text) != "line\n" {
		t.Errorf("the new file has %q, %v", text, err)
	}
}

func TestFileThatEndsInAPartialLineGetsCompleteLines(t *testing.T) {
	path := simtest.WriteFile(t, "access.log", `{"time":"20`)
	l := begin(t, nil, func(c *Config) { c.Path = path })
	l.Ended(full())
	if err := l.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if text, _ := os.ReadFile(path); !strings.HasSuffix(string(text), "\n"+lineOf(t, full(), nil)) {
		t.Errorf("got %s", text)
	}
}
