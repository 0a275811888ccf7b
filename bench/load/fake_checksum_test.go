package load

import (
	"io"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
)

func TestCheckBodyFindsForeignBytesInWholeAndCutBodies(t *testing.T) {
	sent := strings.Repeat("a", 20_000)
	for _, c := range []struct {
		received string
		end      error
		corrupt  int64
	}{
		{sent, io.EOF, 0},
		{sent[:9000], io.ErrUnexpectedEOF, 0},
		{sent[:checksumBytes], io.EOF, 1},
		{sent[1:] + "b", io.EOF, 1},
		{sent[:5000] + "b" + sent[:5000], io.ErrUnexpectedEOF, 1},
	} {
		b := &fakeBackend{cfg: DefaultFakeConfig()}
		r := httptest.NewRequest("POST", "/", io.MultiReader(strings.NewReader(c.received), iotest.ErrReader(c.end)))
		r.Header.Set(ChecksumHeader, Checksums([]byte(sent)))
		b.checkBody(httptest.NewRecorder(), r)
		if s := b.stats(); s.Checked != 1 || s.Corrupt != c.corrupt {
			t.Errorf("%d bytes and %v: %+v", len(c.received), c.end, s)
		}
	}
}
