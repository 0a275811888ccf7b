package stored

import (
	"strings"
	"testing"
	"time"

	"kvca/state/chain"
)

func TestOddResponseIDsAreNotAskedFor(t *testing.T) {
	for id, want := range map[string]bool{
		"resp_1": true, "resp-A.b": true, "": false, "..": false, "a/b": false, "a b": false, "a?b": false, "ä": false,
		strings.Repeat("x", maxResponseID): true, strings.Repeat("x", maxResponseID+1): false,
	} {
		if validResponseID(id) != want {
			t.Errorf("%q: %v", id, !want)
		}
	}
	p := NewLocator(nil, nil)
	now := time.Now()
	if p.absent.Add("a", now); !p.isAbsent("a", now) || p.isAbsent("a", now.Add(absentTime)) || p.isAbsent("b", now) {
		t.Error("absence is not remembered for its time")
	}
}

func BenchmarkOwns(b *testing.B) {
	key, known := chain.DeriveKey("test"), NewLocator(nil, nil)
	id := NewID(key, "acme")
	for b.Loop() {
		if !known.Owns(key, "acme", id) {
			b.Fatal("the tenant does not own its response")
		}
	}
}
