package keysync

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"kvca/state/keyring"
)

// formatOne must open in every later release.
const formatOne = `kvca keys 1
14dec6a2 {"name":"revoked sha256:aa","value":"1799424000000","stamp":1}
145ca824 {"name":"key sha256:aa","value":"{\"tenant\":\"acme\"}","stamp":-1799420000000}
end 2
`

var formatOneEntries = []keyring.Entry{
	{Name: "revoked sha256:aa", Value: "1799424000000", Stamp: 1},
	{Name: "key sha256:aa", Value: `{"tenant":"acme"}`, Stamp: -1799420000000},
}

func encode(entries []keyring.Entry, lastFile string) []byte {
	var j journal
	j.add(entries, 1)
	return bytes.Join(j.file(lastFile), nil)
}

func TestFormatVersionOneStillOpens(t *testing.T) {
	s, err := decode([]byte(formatOne))
	if written := encode(formatOneEntries, ""); err != nil || !slices.Equal(s.entries, formatOneEntries) || string(written) != formatOne {
		t.Errorf("read %+v with the error %v, and wrote\n%s", s, err, written)
	}
}

func TestEveryTruncationAndFlippedBitIsNoticed(t *testing.T) {
	whole := encode(formatOneEntries, `{"modified":1}`)
	if s, err := decode(whole); err != nil || s.lastFile != `{"modified":1}` {
		t.Fatalf("read %+v, %v", s, err)
	}
	for i := range whole {
		if _, err := decode(whole[:i]); err == nil {
			t.Errorf("a truncation to %d bytes passes", i)
		}
		for bit := range 8 {
			text := bytes.Clone(whole)
			text[i] ^= 1 << bit
			if _, err := decode(text); err == nil {
				t.Errorf("a flip of bit %d of byte %d passes", bit, i)
			}
		}
	}
}

func TestJournalKeepsTheLastVersionAndStaysShort(t *testing.T) {
	var j journal
	for version := range uint64(100) {
		all := append(slices.Clone(formatOneEntries), keyring.Entry{Name: "key sha256:bb", Value: fmt.Sprint(version)})
		changed := all[2:]
		if j.since() == 0 {
			changed = all
		}
		j.add(changed, version+1)
		if s, err := decode(bytes.Join(j.file(""), nil)); err != nil || !slices.Equal(s.entries, all) || j.lines > 10 {
			t.Fatalf("version %d has %d lines: %+v, %v", version, j.lines, s, err)
		}
	}
}
