package upstream

import (
	"bufio"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"encoding/binary"
	"io"
	"net/http"
	"strings"

	"kvca/internal/headers"
)

// decoders has the content codings that the standard library can read.
var decoders = map[string]func(io.Reader) (io.Reader, error){
	"gzip":    openGzip,
	"x-gzip":  openGzip,
	"deflate": openDeflate,
}

func openGzip(r io.Reader) (io.Reader, error) { return gzip.NewReader(r) }

// openDeflate reads deflate with or without the zlib header that HTTP requires. Some servers leave
// it out, and clients accept that.
func openDeflate(r io.Reader) (io.Reader, error) {
	const method, checkDivisor = 8, 31 // RFC 1950, section 2.2
	buffered := bufio.NewReader(r)
	header, err := buffered.Peek(2)
	switch {
	case err == io.EOF:
		return nil, io.ErrUnexpectedEOF
	case err != nil:
		return nil, err
	case header[0]&0x0f == method && binary.BigEndian.Uint16(header)%checkDivisor == 0:
		return zlib.NewReader(buffered)
	}
	return flate.NewReader(buffered), nil
}

// decompress gives a response the identity coding if its request has asked for that. Some proxies
// compress regardless, which would hide the response's usage and errors.
func decompress(resp *http.Response, request http.Header) {
	coding := headers.First(resp.Header, "Content-Encoding")
	if coding == "" || headers.First(request, "Accept-Encoding") != "identity" {
		return
	}
	open := decoders[strings.ToLower(coding)]
	if open == nil {
		return
	}
	resp.Body = &decodedBody{ReadCloser: resp.Body, open: open}
	// The decoder notices a truncated body.
	resp.ContentLength, resp.TransferEncoding = -1, []string{"chunked"}
	delete(resp.Header, "Content-Length")
	delete(resp.Header, "Content-Encoding")
}

// decodedBody opens its decoder at the first read, because that waits for the body's first bytes.
type decodedBody struct {
	io.ReadCloser
	open    func(io.Reader) (io.Reader, error)
	decoder io.Reader
	err     error // the error of open
}

func (b *decodedBody) Read(p []byte) (int, error) {
	if b.decoder == nil && b.err == nil {
		b.decoder, b.err = b.open(b.ReadCloser)
	}
	if b.err != nil {
		return 0, b.err
	}
	return b.decoder.Read(p)
}
