package link

import (
	"bytes"
	"math"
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

// Releases up to 0.9.0 read the tail's first two bytes, and take a tail of 33 bytes for an agent's.
func TestExtensionsLeaveTheHelloReadableForEarlierReleases(t *testing.T) {
	h := hello("a", 1)
	head := h.append(nil)
	h.CBR = 3
	h.Features = Claims | Places
	h.Extensions = math.MaxUint64
	tail, ok := bytes.CutPrefix(h.append(nil), head)
	if !ok || len(tail) > 32 || !bytes.HasPrefix(tail, []byte{3, byte(Claims | Places)}) {
		t.Errorf("the tail is %x, want the CBR, the features, and 32 bytes at most", tail)
	}
}

func TestHelloOfAnotherReleaseHasTheExtensionsThatItNames(t *testing.T) {
	h := hello("a", 1)
	for name, c := range map[string]struct {
		tail []byte
		want Extensions
	}{
		"0.9.0":           {[]byte{1, 0xff}, 0},
		"a later release": {[]byte{1, 0xff, 0x81, 0x01, 7, 7}, 0x81},
		"cut off":         {[]byte{1, 0xff, 0x81}, 0},
	} {
		got, err := decodeHello(append(h.append(nil), c.tail...))
		if err != nil || got.Features != 0xff || got.Extensions != c.want {
			t.Errorf("%s: got %+v, %v, want extensions %#x", name, got, err, c.want)
		}
	}
}
