//go:build amd64 || arm64

package socket

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// Supported says whether Wrap, HasInput and SendAndAwait do anything on this system.
const Supported = true

// maxDirectBytes bounds a direct call, since the garbage collector can't interrupt one.
const maxDirectBytes = 64 << 10

// raceDetector says that the program was built with -race.
var raceDetector bool

type conn struct {
	*net.TCPConn
	raw     syscall.RawConn
	in, out call
}

// call holds the argument and the results of a system call, so that making one allocates nothing.
type call struct {
	mu    sync.Mutex
	run   func(fd uintptr) (done bool) // for syscall.RawConn
	buf   []byte
	wait  bool // until the socket is ready
	n     int
	errno syscall.Errno
}

// init builds c.run for the system call of that number. run returns false to make the poller wait for the socket and call it again.
func (c *call) init(number, flags uintptr) {
	c.run = func(fd uintptr) bool {
		if raceDetector { // only package syscall can tell it that a write comes before its read
			syscall.Write(-1, nil)
			defer syscall.Read(int(fd), nil)
		}
		for {
			n, _, errno := syscall.RawSyscall6(number, fd, uintptr(unsafe.Pointer(&c.buf[0])), uintptr(len(c.buf)), flags, 0, 0)
			if errno != syscall.EINTR {
				c.n, c.errno = max(int(n), 0), errno
				return errno != syscall.EAGAIN || !c.wait
			}
		}
	}
}

// Wrap returns a connection that behaves like plain. Any but a *net.TCPConn is returned as it is.
func Wrap(plain net.Conn) net.Conn {
	tcp, ok := plain.(*net.TCPConn)
	if !ok {
		return plain
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return plain
	}
	c := &conn{TCPConn: tcp, raw: raw}
	c.in.init(syscall.SYS_RECVFROM, 0)
	c.out.init(syscall.SYS_SENDTO, syscall.MSG_NOSIGNAL)
	return c
}

// HasInput reports, without waiting, whether an idle connection has received bytes, its end or a
// reset. After a true it is fit only for Close. It is false for all that Wrap left as it was.
func HasInput(idle net.Conn) bool {
	c, ok := idle.(*conn)
	if !ok {
		return false
	}
	_, errno, err := c.receive(make([]byte, 1), false)
	return err != nil || errno != syscall.EAGAIN
}

// SendAndAwait sends a request on an idle connection, unless that has input as for HasInput. If the socket takes all of
// it at once, SendAndAwait calls wrote, and waits until a Read would not. That saves the Read which finds nothing yet.
// Otherwise the caller has to write the rest, and gets any error from that. It sends nothing on a connection that Wrap
// left as it was.
func SendAndAwait(idle net.Conn, request []byte, wrote func()) (sent int, hasInput bool) {
	c, ok := idle.(*conn)
	if !ok {
		return 0, false
	}
	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	c.in.buf, c.in.wait = make([]byte, 1), false
	// The poller forgets earlier input when raw.Read begins. So the check and the request must both come after that.
	_ = c.raw.Read(func(fd uintptr) (done bool) { // the next Read or Write has the same error
		// This is the second call: the request is out, and the poller has seen input.
		if sent > 0 {
			return true
		}
		c.in.run(fd)
		if hasInput = c.in.errno != syscall.EAGAIN; hasInput {
			return true
		}
		if sent = c.TryWrite(request); sent == 0 || sent < len(request) {
			return true
		}
		wrote()
		return false
	})
	return sent, hasInput
}

func (c *conn) receive(b []byte, wait bool) (int, syscall.Errno, error) {
	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	c.in.buf, c.in.wait = b, wait
	err := c.raw.Read(c.in.run)
	c.in.buf = nil
	return c.in.n, c.in.errno, err
}

// Read returns the errors that package net would, since net/http tells them apart.
func (c *conn) Read(b []byte) (int, error) {
	if len(b) == 0 || len(b) > maxDirectBytes {
		return c.TCPConn.Read(b)
	}
	switch n, errno, err := c.receive(b, true); {
	case err != nil:
		if op, ok := err.(*net.OpError); ok {
			op.Op = "read"
		}
		return 0, err
	case errno != 0:
		return 0, &net.OpError{Op: "read", Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: os.NewSyscallError("read", errno)}
	case n == 0:
		return 0, io.EOF
	default:
		return n, nil
	}
}

// Write leaves to package net what the socket does not take at once.
func (c *conn) Write(b []byte) (int, error) {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	sent := c.send(b)
	if sent == len(b) {
		return sent, nil
	}
	n, err := c.TCPConn.Write(b[sent:])
	return sent + n, err
}

// TryWrite returns how many bytes of b the socket took without waiting. It is 0 for a long b, and
// after a failure, which the next Write reports.
func (c *conn) TryWrite(b []byte) int {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	return c.send(b)
}

// send is TryWrite with the lock held.
func (c *conn) send(b []byte) int {
	if c.out.n = 0; len(b) > 0 && len(b) <= maxDirectBytes {
		c.out.buf = b
		c.raw.Write(c.out.run)
		c.out.buf = nil
	}
	return c.out.n
}
