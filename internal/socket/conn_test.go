package socket

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/nettest"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func connect(t *testing.T) (near net.Conn, far *net.TCPConn) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if near, err = net.Dial("tcp", l.Addr().String()); err == nil {
		far, err = l.AcceptTCP()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { near.Close(); far.Close() })
	return Wrap(near), far
}

func TestAWrappedConnectionIsANetConn(t *testing.T) {
	longtest.SkipIfShort(t)
	nettest.TestConn(t, func() (net.Conn, net.Conn, func(), error) {
		near, far := connect(t)
		return near, Wrap(far), func() { near.Close(); far.Close() }, nil
	})
}

func TestWritesToAFullSocketArriveWhole(t *testing.T) {
	longtest.SkipIfShort(t)
	near, far := connect(t)
	sent := make([]byte, 16<<20)
	rand.Read(sent)
	go func() {
		defer near.Close()
		for piece := range slices.Chunk(sent, 30_001) {
			if n, err := near.Write(piece); n != len(piece) || err != nil {
				t.Errorf("wrote %d bytes: %v", n, err)
			}
		}
	}()
	time.Sleep(100 * time.Millisecond) // lets the socket fill
	if got, err := io.ReadAll(far); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("%d bytes arrived: %v", len(got), err)
	}
}

func TestReadErrorsMatchPackageNet(t *testing.T) {
	for want, cause := range map[error]func(near net.Conn, far *net.TCPConn){
		syscall.ECONNRESET:     func(_ net.Conn, far *net.TCPConn) { far.SetLinger(0); far.Close() },
		net.ErrClosed:          func(near net.Conn, _ *net.TCPConn) { near.Close() },
		os.ErrDeadlineExceeded: func(near net.Conn, _ *net.TCPConn) { near.SetDeadline(time.Now()) },
	} {
		near, far := connect(t)
		if HasInput(near) {
			t.Error("a quiet connection has input")
		}
		cause(near, far)
		_, err := near.Read(make([]byte, 1))
		if op, ok := err.(*net.OpError); !ok || op.Op != "read" || !errors.Is(err, want) || HasInput(near) != Supported {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestSendAndAwaitEndsWithWhateverEndsARead(t *testing.T) {
	if !Supported {
		t.Skip("on this system it sends nothing")
	}
	for want, cause := range map[error]func(near net.Conn, far *net.TCPConn){
		nil:                    func(_ net.Conn, far *net.TCPConn) { far.Write([]byte("!")) },
		io.EOF:                 func(_ net.Conn, far *net.TCPConn) { far.CloseWrite() },
		net.ErrClosed:          func(near net.Conn, _ *net.TCPConn) { go near.Close() },
		os.ErrDeadlineExceeded: func(near net.Conn, _ *net.TCPConn) { near.SetReadDeadline(time.Now()) },
	} {
		near, far := connect(t)
		near.SetReadDeadline(time.Now().Add(10 * time.Second))
		// cause runs before the wait begins.
		sent, hasInput := SendAndAwait(near, []byte("ask"), func() { cause(near, far) })
		if _, err := near.Read(make([]byte, 1)); sent != 3 || hasInput || !errors.Is(err, want) {
			t.Errorf("sent %d bytes, had input: %t, and then read %v; want %v", sent, hasInput, err, want)
		}
	}
}
