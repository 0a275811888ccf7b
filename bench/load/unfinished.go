package load

import (
	"cmp"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"time"
)

// Hold sends a request for a stream and returns when the answer has begun. The client then neither
// reads on nor leaves, until leave is called.
func Hold(addr string, body []byte, timeout time.Duration) (leave func(), err error) {
	c := newConn(addr, timeout)
	resp, err := c.send(Request(body))
	if err == nil {
		_, err = resp.Body.Read(make([]byte, 1))
		err = check(Reply{Status: resp.StatusCode}, err)
	}
	if err != nil {
		c.close()
		return nil, fmt.Errorf("hold a stream at %s: %w", addr, err)
	}
	return c.close, nil
}

// Leave sends a request or a part of one, reads for a while and disconnects, by a reset or a normal
// close at random. It returns when it left, or an error if the gateway disconnected first.
func Leave(addr string, request []byte, stay time.Duration) (left time.Time, err error) {
	c := newConn(addr, 30*time.Second)
	defer c.close()
	if err := c.open(); err != nil {
		return left, err
	}
	if rand.IntN(2) == 0 {
		_ = c.c.(*net.TCPConn).SetLinger(0)
	}
	if _, err := c.c.Write(request); err != nil {
		return left, fmt.Errorf("send request: %w", err)
	}
	_ = c.c.SetReadDeadline(time.Now().Add(stay))
	if _, err := io.Copy(io.Discard, c.c); !isTimeout(err) {
		return left, fmt.Errorf("the gateway closed the connection: %w", cmp.Or(err, io.EOF))
	}
	return time.Now(), nil
}
