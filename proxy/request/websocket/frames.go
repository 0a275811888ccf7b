package websocket

import "encoding/binary"

// MessageReader reads a backend's text messages before the client gets them. One goroutine calls
// it, until Carry returns.
type MessageReader interface {
	// ReadText reads the next piece of a message, and must not keep it.
	ReadText([]byte)
	// EndMessage follows a message's last piece.
	EndMessage()
}

// The parts of a frame's header, from RFC 6455, section 5.2.
const (
	finalBit = 0x80 // in the first byte: the frame ends its message
	// controlBit is in the first byte. It marks a ping, pong or close, which may come between the
	// frames of a message.
	controlBit  = 0x08
	opcodeBits  = 0x0f
	opcodeText  = 1
	opcodeMore  = 0    // continues a message
	lengthBits  = 0x7f // in the second byte
	lengthIn16  = 126  // two further bytes have the length
	lengthIn64  = 127  // eight further bytes have it
	shortHeader = 2
)

// frameReader finds the text messages in the bytes that a server sends. A server does not mask its
// frames. The reader keeps only a header.
type frameReader struct {
	messages MessageReader
	header   [shortHeader + 8]byte
	read     int    // bytes of the header so far
	left     uint64 // bytes of the payload that are still to come
	inText   bool   // the current message is text
}

// Write reads the next bytes, and never fails.
func (r *frameReader) Write(b []byte) (int, error) {
	for rest := b; len(rest) > 0; {
		if r.read < r.headerSize() {
			rest = r.readHeader(rest)
		} else {
			rest = r.readPayload(rest)
		}
		if r.read == r.headerSize() && r.left == 0 {
			r.endFrame()
		}
	}
	return len(b), nil
}

// headerSize is the size of the current header, as far as its bytes so far show it.
func (r *frameReader) headerSize() int {
	switch length := r.header[1] & lengthBits; {
	case r.read >= shortHeader && length == lengthIn16:
		return shortHeader + 2
	case r.read >= shortHeader && length == lengthIn64:
		return shortHeader + 8
	}
	return shortHeader
}

func (r *frameReader) readHeader(b []byte) (rest []byte) {
	n := copy(r.header[r.read:r.headerSize()], b)
	r.read += n
	if r.read == r.headerSize() {
		r.beginPayload()
	}
	return b[n:]
}

func (r *frameReader) beginPayload() {
	r.left = uint64(r.header[1] & lengthBits)
	switch r.left {
	case lengthIn16:
		r.left = uint64(binary.BigEndian.Uint16(r.header[shortHeader:]))
	case lengthIn64:
		r.left = binary.BigEndian.Uint64(r.header[shortHeader:])
	}
	if opcode := r.header[0] & opcodeBits; opcode != opcodeMore && opcode&controlBit == 0 {
		r.inText = opcode == opcodeText
	}
}

// hasText reports whether the current frame is part of a text message.
func (r *frameReader) hasText() bool { return r.inText && r.header[0]&controlBit == 0 }

func (r *frameReader) readPayload(b []byte) (rest []byte) {
	n := min(r.left, uint64(len(b)))
	r.left -= n
	if r.hasText() {
		r.messages.ReadText(b[:n])
	}
	return b[n:]
}

func (r *frameReader) endFrame() {
	if r.hasText() && r.header[0]&finalBit != 0 {
		r.messages.EndMessage()
	}
	r.read = 0
}
