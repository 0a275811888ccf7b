package filewatch

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestChangeIsReportedOnceAfterItSettles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	write(t, path, "old")
	w := New(4, path)
	if _, err := w.Read(); err != nil {
		t.Fatal(err)
	}
	for i, step := range []struct{ content, want string }{{"old", ""}, {"ne", ""}, {"next", ""}, {"next", "next"}, {"next", ""}} {
		write(t, path, step.content)
		if got, err := w.Changed(); err != nil || string(bytes.Join(got, nil)) != step.want {
			t.Errorf("poll %d: %q, %v; want %q", i, got, err, step.want)
		}
	}
	w.Retry()
	if got, _ := w.Changed(); got == nil {
		t.Error("no contents after Retry")
	}
	write(t, path, "12345")
	if _, err := w.Changed(); err == nil {
		t.Error("read a file beyond the limit")
	}
}

func TestStampSeesAReplacementOfTheSameSizeAndTime(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	missing := StampOf(path)
	write(t, path, "one")
	write(t, path+".new", "two")
	before := StampOf(path)
	if before.Equal(missing) || !before.Equal(StampOf(path)) {
		t.Error("a stamp must equal the same file's stamp, and not a missing file's")
	}
	if err := errors.Join(os.Chtimes(path+".new", time.Time{}, before[0].ModTime()), os.Rename(path+".new", path)); err != nil {
		t.Fatal(err)
	}
	if before.Equal(StampOf(path)) {
		t.Error("the replacement went unnoticed")
	}
}
