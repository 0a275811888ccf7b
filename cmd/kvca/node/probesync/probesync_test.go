package probesync

import (
	"encoding/binary"
	"testing"
)

func frame(position, receivers uint64, observation string) []byte {
	b := binary.LittleEndian.AppendUint64(nil, 77)
	return append(binary.AppendUvarint(binary.AppendUvarint(b, position), receivers), observation...)
}

func TestReadFrameRejectsOutOfRangePositions(t *testing.T) {
	if key, o, ok := readFrame(frame(2, 63, "body")); !ok || key != 77 || o.Place != 2 || o.Nodes != 64 || string(o.Body) != "body" {
		t.Errorf("got the key %d and %+v, ok: %t", key, o, ok)
	}
	for _, body := range [][]byte{nil, frame(1, 1, "")[:9], frame(0, 1, ""), frame(2, 1, ""), frame(1, maxReceivers+1, "")} {
		if _, o, ok := readFrame(body); ok {
			t.Errorf("%x is read as %+v", body, o)
		}
	}
}

func FuzzReadFrame(f *testing.F) {
	f.Add(frame(1, 1, ""))
	f.Add(frame(200, 255, "body"))
	f.Fuzz(func(t *testing.T, body []byte) {
		if _, o, ok := readFrame(body); ok && (o.Place < 1 || o.Place >= o.Nodes || o.Nodes > maxReceivers+1) {
			t.Fatalf("%x is read as %+v", body, o)
		}
	})
}
