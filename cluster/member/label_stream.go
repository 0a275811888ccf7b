package member

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"strings"
)

// limitedConn is a stream with a limit on the bytes read.
type limitedConn struct {
	net.Conn
	left      int
	transport *labelTransport
}

func (l *limitedConn) Read(b []byte) (int, error) {
	if l.left <= 0 {
		return 0, fmt.Errorf("read gossip stream: more than %d bytes", maxStreamBytes)
	}
	n, err := l.Conn.Read(b[:min(len(b), l.left)])
	l.left -= n
	return n, err
}

// Close also makes room for another stream.
func (l *limitedConn) Close() error {
	l.transport.mu.Lock()
	delete(l.transport.open, l.Conn)
	delete(l.transport.dialled, l.Conn)
	l.transport.mu.Unlock()
	return l.Conn.Close()
}

// outbound is a dialled stream. It checks the answer for another cluster's refusal, which
// memberlist can't read when encryption is on.
type outbound struct {
	*peekConn
	transport *labelTransport
	checked   bool
}

func (o *outbound) Read(b []byte) (int, error) {
	if !o.checked {
		o.checked = true
		if err := o.checkAnswer(); err != nil {
			return 0, err
		}
	}
	return o.peekConn.Read(b)
}

func (o *outbound) checkAnswer() error {
	ok := o.withinLimits() // waits for the first bytes
	if !ok && !o.transport.encrypted {
		o.transport.events.onMalformed("stream")
		return errOversized
	}
	if head, _ := o.r.Peek(o.r.Buffered()); len(head) > 0 {
		if text, ok := refusalIn(head); ok {
			o.transport.events.onRefusedBy(o.RemoteAddr().String(), text)
			return errors.New(text)
		}
	}
	return nil
}

// refusalIn extracts a refusal from the first bytes of an answer.
func refusalIn(b []byte) (string, bool) {
	if b[0] != errMsg {
		return "", false
	}
	at := bytes.Index(b, []byte(refusedPrefix))
	if at < 0 {
		return "", false
	}
	return strings.ToValidUTF8(string(b[at:]), "?"), true
}
