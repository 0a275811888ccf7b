package settingsync

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
)

func drawHistory(dice *rand.Rand) *history {
	h := newHistory()
	name := func() string { return fmt.Sprint(dice.IntN(4)) }
	for range 20 {
		[]func(){
			func() { h.replace(name(), name()) },
			func() { h.noteFile(name(), name(), []string{name()}) },
			func() { h.passOver(name(), name()) },
			func() { h.raiseRole(name(), name(), role(dice.IntN(3))) },
			func() { h.revoke(name(), name(), "") },
			func() { h.restore(func(key, _ string) bool { return key == "1" }) },
		}[dice.IntN(6)]()
	}
	return h
}

func mergeAll(list ...*history) *history {
	all := newHistory()
	for _, h := range list {
		all.merge(h)
	}
	return all
}

func TestHistoriesMergeToTheSameInAnyOrder(t *testing.T) {
	dice := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		a, b, c := drawHistory(dice), drawHistory(dice), drawHistory(dice)
		if one, other := mergeAll(a, b, c).encode(), mergeAll(c, mergeAll(b, a), a, c).encode(); !bytes.Equal(one, other) {
			t.Fatalf("one order gives\n%s\nand another\n%s", one, other)
		}
	}
}

func TestKeyStaysRevokedIfOneSideOfAPartitionHasRevokedIt(t *testing.T) {
	one, other := newHistory(), newHistory()
	one.revoke("key", "first", "")
	one.restore(func(string, string) bool { return true })
	other.revoke("key", "second", "")
	if len(one.revokedAmong(keySet{"key": true})) != 0 || len(mergeAll(one, other).revokedAmong(keySet{"key": true})) != 1 {
		t.Errorf("the revocations are %v and %v", one.Revocations, other.Revocations)
	}
}

func TestFullHistoryForgetsItsOldestEntriesAndPassesBetweenNodes(t *testing.T) {
	h, engines := newHistory(), make([]string, 2*maxEngines)
	for i := range engines {
		engines[i] = shortDigestOf(fmt.Sprint(i))
	}
	for i := range maxRevocations + 1 {
		id := shortDigestOf(fmt.Sprint(i))
		node := strings.Repeat("n", 47) + id
		h.revoke(id, id, node)
		if i <= maxEntries {
			h.noteFile(node, "before", engines)
			h.noteFile(node, id, engines)
			h.passOver(node, "")
			h.raiseRole(id, node, source)
		}
	}
	text := h.encode()
	first, second := shortDigestOf("0"), shortDigestOf("1")
	if left := h.revokedAmong(keySet{first: true, second: true}); len(text) > maxBytes || left[first] || !left[second] || len(h.Files) != maxEntries {
		t.Errorf("%d bytes with %d files; of the two oldest keys, %v are revoked", len(text), len(h.Files), left)
	}
}
