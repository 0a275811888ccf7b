package keysync

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"kvca/state/keyring"
)

// formatOne must open in every later release.
const formatOne = `kvca keys 1
14dec6a2 {"name":"revoked sha256:aa","value":"1799424000000","stamp":1}
145ca824 {"name":"key sha256:aa","value":"{\"tenant\":\"acme\"}","stamp":-1799420000000}
end 2
`

var stored = []keyring.Entry{
	{Name: "revoked sha256:aa", Value: "1799424000000", Stamp: 1},
	{Name: "key sha256:aa", Value: `{"tenant":"acme"}`, Stamp: -1799420000000},
}

func TestFormatOne(t *testing.T) {
	entries, err := decodeState([]byte(formatOne))
	if written := new(store).encode([]keyring.Entry{stored[1], stored[0]}); err != nil || !slices.Equal(entries, stored) || string(written) != formatOne {
		t.Errorf("read %+v with the error %v, and wrote\n%s", entries, err, written)
	}
}

func TestEveryTruncationAndFlippedBitIsNoticed(t *testing.T) {
	for i := range len(formatOne) {
		if entries, err := decodeState([]byte(formatOne[:i])); err == nil || !slices.Equal(entries, stored[:len(entries)]) {
			t.Errorf("truncated to %d bytes: %+v, %v", i, entries, err)
		}
		for bit := range 8 {
			text := []byte(formatOne)
			text[i] ^= 1 << bit
			entries, err := decodeState(text)
			if err == nil || slices.ContainsFunc(entries, func(e keyring.Entry) bool { return !slices.Contains(stored, e) }) {
				t.Errorf("with bit %d of byte %d flipped: %+v, %v", bit, i, entries, err)
			}
		}
	}
}

func TestAFullDiskLeavesThePreviousFile(t *testing.T) {
	s := &store{directory: filepath.Join(t.TempDir(), "state")}
	if err := s.save(stored); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat("/dev/full"); err != nil {
		t.Skip("this system has no /dev/full")
	}
	if err := os.Symlink("/dev/full", s.path(stateFile+".new")); err != nil {
		t.Fatal(err)
	}
	saveErr := s.save(stored[:1])
	if entries, err := s.load(); saveErr == nil || err != nil || !slices.Equal(entries, stored) {
		t.Errorf("saving gives %v, and loading %+v, %v", saveErr, entries, err)
	}
}

func TestTwoNodesCannotShareADirectory(t *testing.T) {
	cfg := Config{StateDir: t.TempDir(), Now: time.Now}
	first, _ := New(cfg)
	_, whileOpen := New(cfg)
	first.Close()
	second, err := New(cfg)
	if whileOpen == nil || err != nil {
		t.Fatalf("beside the first node: %v; after it: %v", whileOpen, err)
	}
	second.Close()
}
