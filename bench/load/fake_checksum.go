package load

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"slices"
	"strings"
)

// ChecksumHeader carries a client's Checksums, against which a fake backend checks what it receives.
const ChecksumHeader = "X-Fake-Checksums"

// checksumBytes is how much of a body one checksum covers, so that a cut upload can be checked too.
const checksumBytes = 4 << 10

// Checksums returns the value of ChecksumHeader for a body: 8 characters for each 4 KiB.
func Checksums(body []byte) string {
	var text []byte
	for piece := range slices.Chunk(body, checksumBytes) {
		text = fmt.Appendf(text, "%08x", crc32.ChecksumIEEE(piece))
	}
	return string(text)
}

// checkBody reads as much of a body with checksums as arrives, and counts it. Afterwards r.Body has the
// same bytes and the same error.
func (b *fakeBackend) checkBody(w http.ResponseWriter, r *http.Request) {
	sent := r.Header.Get(ChecksumHeader)
	if sent == "" {
		return
	}
	rest := http.MaxBytesReader(w, r.Body, b.cfg.MaxBodyBytes)
	body, err := io.ReadAll(rest)
	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), rest))
	intact := Checksums(body) == sent
	if err != nil {
		intact = strings.HasPrefix(sent, Checksums(body[:len(body)-len(body)%checksumBytes]))
	}
	b.checked.Add(1)
	if !intact {
		b.corrupt.Add(1)
	}
}
