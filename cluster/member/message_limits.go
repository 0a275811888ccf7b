package member

import (
	"bufio"
	"encoding/binary"
	"errors"
	"net"
)

// Without encryption, any host can send gossip. memberlist trusts a message's declared size, up to
// tens of megabytes, and decompresses by up to a thousand times. So the transport first rejects
// what our nodes never send: compression, user messages on streams, user state, and oversized
// member lists.

// memberlist's message types.
const (
	pingMsg     = 0
	pushPullMsg = 6
	compoundMsg = 7
	userMsg     = 8
	compressMsg = 9
	encryptMsg  = 10
	hasCrcMsg   = 12
	errMsg      = 13 // carries an error's text
)

const (
	crcHead   = 5
	stateHead = 64            // more than a state's header has, less than one with a node
	maxStates = 16 * maxKnown // nodes in a state; the dead are in it for a while
)

var errOversized = errors.New("gossip stream declares a size above the limit")

// isCompressed reports whether a packet holds something compressed.
func isCompressed(b []byte) bool {
	if len(b) >= crcHead && b[0] == hasCrcMsg {
		b = b[crcHead:]
	}
	if len(b) < 2 || b[0] != compoundMsg {
		return len(b) > 0 && b[0] == compressMsg
	}
	n := int(b[1])
	if b = b[2:]; len(b) < 2*n {
		return false
	}
	sizes, parts := b[:2*n], b[2*n:]
	for ; len(sizes) > 0; sizes = sizes[2:] {
		size := int(binary.BigEndian.Uint16(sizes))
		if size > len(parts) {
			return false // memberlist leaves off here too
		}
		if size > 0 && (parts[0] == compressMsg || parts[0] == compoundMsg) {
			return true
		}
		parts = parts[size:]
	}
	return false
}

// peekConn is a stream whose first bytes can be inspected before they are read.
type peekConn struct {
	net.Conn
	r *bufio.Reader
}

func newPeekConn(c net.Conn) *peekConn { return &peekConn{c, bufio.NewReaderSize(c, maxAnswer)} }

func (b *peekConn) Read(p []byte) (int, error) { return b.r.Read(p) }

// withinLimits waits for a stream's first bytes and reports whether one of our nodes could have sent
// them. A stream that ends earlier is left to memberlist.
func (b *peekConn) withinLimits() bool {
	kind, err := b.r.Peek(1)
	if err != nil {
		return true
	}
	switch kind[0] {
	case compressMsg, userMsg:
		return false
	case pushPullMsg:
		head, _ := b.r.Peek(1 + stateHead)
		return stateWithinLimits(head[1:])
	}
	return true
}

// stateWithinLimits checks the header of a state exchange, a small msgpack map.
func stateWithinLimits(b []byte) bool {
	d := newDecoder(b)
	for range d.readMapLen() {
		name := d.readString()
		if name == "Join" {
			d.readBool()
			continue
		}
		n := d.readUint()
		if !(name == "Nodes" && n <= maxStates || name == "UserStateLen" && n == 0) {
			return false
		}
	}
	return d.err == nil
}
