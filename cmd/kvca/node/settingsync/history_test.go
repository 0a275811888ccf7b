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
		}[dice.IntN(4)]()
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

func TestFullHistoryForgetsItsOldestEntriesAndPassesBetweenNodes(t *testing.T) {
	h, engines := newHistory(), make([]string, 2*maxEngines)
	for i := range engines {
		engines[i] = shortDigestOf(fmt.Sprint(i))
	}
	nodeName := func(i int) string { return strings.Repeat("n", 47) + shortDigestOf(fmt.Sprint(i)) }
	for i := range maxEntries + 1 {
		id, node := shortDigestOf(fmt.Sprint(i)), nodeName(i)
		h.noteFile(node, "before", engines)
		h.noteFile(node, id, engines)
		h.passOver(node, "")
		h.raiseRole(id, node, source)
	}
	text := h.encode()
	if _, hasOldest := h.Files[nodeName(0)]; len(text) > maxBytes || hasOldest || len(h.Files) != maxEntries {
		t.Errorf("%d bytes with %d files; it has the oldest: %t", len(text), len(h.Files), hasOldest)
	}
}
