package cluster

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/blockmap"
	"kvca/state/ring"
)

// Nodes with different CBR versions compute different block hashes for the same prompt.
func TestNodesWithDifferentCBRVersionsShareOnlyLoads(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 31, func(w *world) {
		w.start(4, 3, func(c *Config) {
			if c.Node < "n2" {
				c.CBR = 1
			}
		})
		w.Eventually("together", 5*time.Second, w.together)
		olds, news := path(1, 10), path(2, 10)
		w.Nodes[0].learn(0, olds)
		w.Nodes[3].learn(0, news)
		w.Nodes[0].reserve(3, 0)
		w.Eventually("loads agree", time.Second, func() string { return w.loadsAgree(3) })
		late := &testNode{w: w, Process: w.NewProcess("n4")}
		w.Nodes = append(w.Nodes, late)
		late.run(3)
		w.Eventually("together again", 5*time.Second, w.together)
		if got := late.matched(0, news); got != 10 {
			t.Errorf("a new node is ready with %d of 10 blocks", got)
		}
		time.Sleep(20 * time.Second) // the nodes compare their maps meanwhile
		for i, n := range w.Nodes {
			wantOld, wantNew := 10, 0
			if i >= 2 {
				wantOld, wantNew = 0, 10
			}
			if n.matched(0, olds) != wantOld || n.matched(0, news) != wantNew {
				t.Errorf("%s has %d blocks of the old naming and %d of the new one, want %d and %d", n.Name, n.matched(0, olds), n.matched(0, news), wantOld, wantNew)
			}
		}
		if s := w.Nodes[0].c.Status(); s.Members[1].Differs != "" || s.Members[2].Differs == "" {
			t.Errorf("status says %q of a node that names prompts alike, %q of another", s.Members[1].Differs, s.Members[2].Differs)
		}
	})
}

// This peer sends every node what it learns, and asks every node for what it lacks.
func TestNodeWithAnotherCBRExchangesNoLocations(t *testing.T) {
	inBubble(t, 32, func(w *world) {
		w.start(1, 3, nil)
		n := w.Nodes[0]
		w.Eventually("ready", 10*time.Second, w.together)
		n.learn(0, path(1, 10))
		hello := n.c.hello()
		hello.Node, hello.Boot, hello.CBR = "a-other", 99, hello.CBR+1
		r, end := w.intrude(n, hello)
		defer end()
		var deltas atomic.Int64
		var answer atomic.Value
		r.hear(func(kind byte, body []byte) {
			switch kind {
			case wire.Delta, wire.Page, wire.Digest:
				deltas.Add(1)
			case wire.PageEnd:
				rd := wire.NewReader(body)
				round, buckets, locations, more := rd.PageEnd()
				answer.Store(fmt.Sprint(round, buckets, locations, more))
			}
		})
		w.Eventually("linked", 3*time.Second, func() string {
			if len(r.to()) == 0 {
				return "no link"
			}
			return ""
		})
		theirs := path(2, 10)
		run := wire.Run{Key: ring.Key(backendID(1)), Generation: n.locs.Generation(n.fleet.number(backendID(1))), Hashes: theirs}
		p := r.to()[0]
		p.Send(link.Deltas, wire.Delta, wire.AppendRun(wire.AppendDelta(nil, 1), &run))
		p.Send(link.Bulk, wire.Digest, wire.AppendDigest(nil, 7, 0, new(blockmap.Digest)))
		w.Eventually("the digest is answered", time.Second, func() string {
			if got := answer.Load(); got != "7 0 0 false" {
				return fmt.Sprint("got ", got)
			}
			return ""
		})
		n.learn(2, path(3, 10))
		time.Sleep(100 * time.Millisecond)
		if got := deltas.Load(); got != 0 {
			t.Errorf("%d frames of locations were sent", got)
		}
		if got := n.matched(1, theirs); got != 0 {
			t.Errorf("%d of its blocks are believed in", got)
		}
	})
}

func TestPeerWithoutBaselineExtensionsIsRejectedAndStatusSaysWhy(t *testing.T) {
	inBubble(t, 33, func(w *world) {
		w.start(2, 1, nil)
		w.Eventually("together", 10*time.Second, w.together)
		n, hello := w.Nodes[0], w.Nodes[1].c.hello()
		if err := (linkHandler{n.c}).Check(&hello); err != nil {
			t.Fatal(err)
		}
		hello.Extensions = 0b111 // the extensions of release 0.13.0
		const remedy = "upgrade all nodes one release at a time"
		if err := (linkHandler{n.c}).Check(&hello); err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("got %v, want a refusal with the remedy", err)
		}
		if got := n.c.Status().Members[1].Differs; !strings.Contains(got, remedy) {
			t.Errorf("status says %q", got)
		}
		w.Nodes[1].kill()
		w.Nodes[1].restart(1)
		w.Eventually("the upgraded node is linked", time.Minute, w.together)
		w.Eventually("status is clean", time.Minute, func() string { return n.c.Status().Members[1].Differs })
	})
}
