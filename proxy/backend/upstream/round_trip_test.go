package upstream

import (
	"io"
	"testing"
)

func TestDetachedBodyReturnsEOFOnlyIfItWasFullyRead(t *testing.T) {
	read := func(p *bodyReader, n int) (int, error) { return p.Read(make([]byte, n)) }
	whole := &bodyReader{rest: []byte("body")}
	if n, err := read(whole, 10); n != 4 || err != nil || !whole.sent() {
		t.Fatalf("%d, %v", n, err)
	}
	whole.detach()
	if n, err := read(whole, 10); n != 0 || err != io.EOF {
		t.Errorf("a body that was read whole gives %d, %v after it is detached", n, err)
	}
	part := &bodyReader{rest: []byte("body")}
	if n, err := read(part, 2); n != 2 || err != nil || part.sent() {
		t.Fatalf("%d, %v", n, err)
	}
	part.detach()
	if n, err := read(part, 10); n != 0 || err != errBodyReleased {
		t.Errorf("a body that was cut gives %d, %v", n, err)
	}
	part.detach()
	if _, err := read(part, 10); err != errBodyReleased {
		t.Errorf("detached twice: %v", err)
	}
}
