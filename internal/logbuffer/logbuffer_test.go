package logbuffer

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"kvca/cmd/kvca/test/simtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fillingDisk accepts room more bytes, and then fails.
type fillingDisk struct {
	io.Writer
	room int
}

func (d *fillingDisk) Write(p []byte) (int, error) {
	n, _ := d.Writer.Write(p[:min(len(p), d.room)])
	if d.room -= n; n < len(p) {
		return n, syscall.ENOSPC
	}
	return n, nil
}

func TestStalledReaderDropsAndCountsLinesWithoutBlocking(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		reader, out := io.Pipe()
		w := New(out, 3*len("line 0\n"))
		w.OnRecovery(func(lost int64) { fmt.Fprintln(w, "lost", lost) })
		for i := range 8 {
			fmt.Fprintln(w, "line", i)
			synctest.Wait()
		}
		if full, failed := w.Dropped(); full != 4 || failed != 0 || w.RecentLoss() != (Loss{4, errTooSlow.Error()}) {
			t.Errorf("dropped %d and %d, with the loss %v", full, failed, w.RecentLoss())
		}
		const want = "line 0\nline 1\nline 2\nline 3\nlost 4\n"
		var got bytes.Buffer
		go io.Copy(&got, reader)
		synctest.Wait()
		w.Close(time.Second)
		out.Close()
		if synctest.Wait(); got.String() != want {
			t.Errorf("got %q, want %q", &got, want)
		}
	})
}

func TestCloseWritesPendingLinesButGivesUpOnAStalledReader(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		var got bytes.Buffer
		w := New(&got, 100)
		fmt.Fprintln(w, "last")
		if w.Close(time.Second); got.String() != "last\n" {
			t.Errorf("got %q", &got)
		}

		reader, out := io.Pipe()
		defer reader.Close()
		w = New(out, 100)
		fmt.Fprintln(w, "last")
		began := time.Now()
		if w.Close(time.Second); time.Since(began) != time.Second {
			t.Errorf("Close took %v", time.Since(began))
		}
	})
}

func TestRefusedLinesAreCountedAndLaterForgotten(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		w := New(&fillingDisk{io.Discard, len("one\ntw")}, 100)
		defer w.Close(time.Second)
		for _, want := range []int64{2, 3} {
			io.WriteString(w, "one\ntwo\nthree\n")
			time.Sleep(RememberFor - time.Second)
			if got := w.RecentLoss(); got != (Loss{want, syscall.ENOSPC.Error()}) {
				t.Errorf("got %v, want %d lines", got, want)
			}
			if time.Sleep(time.Second); w.RecentLoss() != (Loss{}) {
				t.Errorf("%v is still recent", w.RecentLoss())
			}
		}
		if full, failed := w.Dropped(); full != 0 || failed != 5 {
			t.Errorf("dropped %d and %d", full, failed)
		}
	})
}

func TestShortWriteLeavesNoJoinedLine(t *testing.T) {
	for name, c := range map[string]struct {
		flag      int
		isUnknown bool // the LineWriter does not know that it is a file
		want      string
	}{
		"appended file":   {flag: os.O_APPEND, want: "one\nfour\n"},
		"shell's >":       {want: "one\nfour\n"},
		"any other thing": {isUnknown: true, want: "one\ntw\nfour\n"},
	} {
		path := filepath.Join(t.TempDir(), "log")
		file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|c.flag, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		disk := &fillingDisk{file, len("one\ntw")}
		w := NewLineWriter(disk)
		if !c.isUnknown {
			w.file = file
		}
		if n, err := io.WriteString(w, "one\ntwo\n"); n != len("one\n") || err == nil {
			t.Errorf("%s: wrote %d bytes, %v", name, n, err)
		}
		disk.room = 0
		io.WriteString(w, "three\n")
		disk.room = 100
		io.WriteString(w, "four\n")
		if got, _ := os.ReadFile(path); string(got) != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestPartialLineOfAnEarlierRunIsTerminated(t *testing.T) {
	for before, want := range map[string]string{"": "new\n", "old\n": "old\nnew\n", "ol": "ol\nnew\n"} {
		path := filepath.Join(t.TempDir(), "log")
		file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		file.WriteString(before)
		io.WriteString(AppendingTo(file), "new\n")
		if got, _ := os.ReadFile(path); string(got) != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// pieces records the size of each write.
type pieces []int

func (p *pieces) Write(b []byte) (int, error) {
	*p = append(*p, len(b))
	return len(b), nil
}

func TestPipeGetsWholeLinesInAtomicPieces(t *testing.T) {
	reader, pipe, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	defer pipe.Close()
	var got pieces
	w := NewLineWriter(pipe)
	w.out = &got
	line := func(size int) string { return strings.Repeat("x", size-1) + "\n" }
	io.WriteString(w, strings.Repeat(line(1000), 6)+line(5000)+strings.Repeat("x", 4500))
	if want := "[4000 2000 5000 4500]"; fmt.Sprint(got) != want {
		t.Errorf("wrote %v, want %s", got, want)
	}
}
