package upstream

import (
	"bufio"
	"bytes"
	"io"
)

// lastChunk ends a chunked body that has no trailers.
const lastChunk = "0\r\n\r\n"

// readChunks reads a chunked body as long as it arrives in whole chunks, which a stream of tokens does.
// At the first exception it leaves the rest to net/http's reader, which has read nothing so far.
//
// A stream sleeps between two tokens, so its memory is out of the CPU's caches when it wakes. Decoding
// in the caller's buffer spares it net/http's four readers and their buffer.
func (c *http1Call) readChunks(b []byte) (int, error) {
	if len(b) < readBufferBytes { // it may not hold what came with the headers
		c.chunks = nil
		return c.body.Read(b)
	}
	n, err := c.chunks.Read(b[:readBufferBytes])
	if _, buffered := c.chunks.(*bufio.Reader); buffered {
		c.chunks = c.conn.Conn
	}
	if n == 0 && err == io.EOF {
		return 0, io.ErrUnexpectedEOF
	}
	if n == 0 {
		return 0, err
	}
	n, rest := decodeChunks(b[:n])
	if string(rest) == lastChunk {
		return n, io.EOF
	}
	if len(rest) > 0 {
		c.chunks = nil
		c.conn.unread(rest)
	}
	if n == 0 {
		return c.body.Read(b)
	}
	return n, nil
}

// unread puts at most readBufferBytes into the empty reader.
func (c *http1Conn) unread(b []byte) {
	c.limit.R = bytes.NewReader(b)
	_, _ = c.reader.Peek(len(b)) // they fit, so this can't fail
	c.limit.R = c.Conn
}

// decodeChunks moves the data of the whole chunks that b begins with to its start, and returns their
// length. rest begins at the first chunk that is incomplete, empty, malformed or has an extension.
func decodeChunks(b []byte) (n int, rest []byte) {
	for rest = b; ; {
		size, digits := parseChunkSize(rest)
		start := digits + len("\r\n")
		end := start + size
		if size == 0 || len(rest) < end+len("\r\n") || string(rest[digits:start]) != "\r\n" || string(rest[end:end+2]) != "\r\n" {
			return n, rest
		}
		n += copy(b[n:], rest[start:end])
		rest = rest[end+len("\r\n"):]
	}
}

// parseChunkSize reads up to four hexadecimal digits, which is enough for a chunk that one read can hold.
func parseChunkSize(b []byte) (size, digits int) {
	for ; digits < min(len(b), 4); digits++ {
		switch c := b[digits]; {
		case '0' <= c && c <= '9':
			size = size<<4 | int(c-'0')
		case 'a' <= c && c <= 'f':
			size = size<<4 | int(c-'a'+10)
		case 'A' <= c && c <= 'F':
			size = size<<4 | int(c-'A'+10)
		default:
			return size, digits
		}
	}
	return size, digits
}
