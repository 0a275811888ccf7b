package link

import (
	"bytes"
	"slices"
	"testing"
)

func TestHelloCarriesEveryExtension(t *testing.T) {
	for bit := range 64 {
		sent := hello("a", 1)
		sent.Extensions = 1 << bit
		if got, err := decodeHello(sent.append(nil)); err != nil || *got != sent {
			t.Errorf("bit %d: got %+v, %v, want %+v", bit, got, err, sent)
		}
	}
}

func TestHelloEndsWithTheSameBytesAsInTheLastRelease(t *testing.T) {
	h := hello("a", 1)
	h.CBR = 3
	h.Extensions = Baseline
	if got := h.append(nil); !bytes.HasSuffix(got, []byte{1, 'a', 3, 0xff, 0x0f}) {
		t.Errorf("got %x, want the name, the CBR, ff and 0f at its end", got)
	}
}

func TestHelloOfAnotherReleaseHasTheExtensionsThatItNames(t *testing.T) {
	h := hello("a", 1)
	head := bytes.TrimSuffix(h.append(nil), []byte{0, reservedByte, 0})
	for name, c := range map[string]struct {
		tail []byte
		want Extensions
	}{
		"none":            {[]byte{1, 0xff}, 0},
		"a later release": {[]byte{1, 0xff, 0x81, 0x01, 7, 7}, 0x81},
		"cut off":         {[]byte{1, 0xff, 0x81}, 0},
	} {
		got, err := decodeHello(slices.Concat(head, c.tail))
		if err != nil || got.Extensions != c.want {
			t.Errorf("%s: got %+v, %v, want extensions %#x", name, got, err, c.want)
		}
	}
}
