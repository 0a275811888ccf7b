package settingsync

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/simcluster"
)

func TestMain(m *testing.M) { simtest.RunAndCheckLeaks(m) }

type unsharedKeys struct{}

func (unsharedKeys) Shares() bool                      { return false }
func (unsharedKeys) SetPeerShares(*cluster.Peer, bool) {}

// testNode learns its settings from its peers, unless it is n0. Its links have no secret.
type testNode struct {
	simcluster.Node
	service *Service

	mu      sync.Mutex
	applied []byte
}

func (n *testNode) NewServices() []cluster.Service {
	cfg := Config{Node: n.Name, Boot: uint64(time.Now().UnixNano()), Keys: unsharedKeys{}}
	if n.Name != "n0" {
		cfg.Learns = true
		cfg.Apply = func(_ string, text []byte) error {
			n.mu.Lock()
			defer n.mu.Unlock()
			n.applied = text
			return nil
		}
	}
	n.service = New(cfg)
	return []cluster.Service{n.service}
}

func (n *testNode) has(want []byte) func() string {
	return func() string {
		n.mu.Lock()
		defer n.mu.Unlock()
		if !bytes.Equal(n.applied, want) {
			return fmt.Sprintf("%s has %d bytes: %.20q", n.Name, len(n.applied), n.applied)
		}
		return ""
	}
}

func inPair(t *testing.T, test func(w *simcluster.World[*testNode], source, learner *testNode)) {
	simcluster.Test(t, 1, func() *testNode { return new(testNode) }, func(w *simcluster.World[*testNode]) {
		w.Start(2, 1)
		ctx, stop := context.WithCancel(w.T.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		for _, n := range w.Nodes {
			n.service.StartDeciding()
			running.Go(func() { n.service.Run(ctx) })
		}
		w.Eventually("together", 5*time.Second, w.Together)
		test(w, w.Nodes[0], w.Nodes[1])
	})
}

func TestLargeDocumentArrivesAcrossABrokenLinkAndAnEdit(t *testing.T) {
	inPair(t, func(w *simcluster.World[*testNode], source, learner *testNode) {
		w.Net.SetStreams(5*time.Millisecond, 0)
		first, second := bytes.Repeat([]byte("first"), 3*partBytes/5), bytes.Repeat([]byte("second"), partBytes)
		source.service.SetOwn(Own{Text: first})
		time.Sleep(40 * time.Millisecond)
		if learner.service.IsCurrent() {
			t.Error("it is current in the midst of a download")
		}
		source.service.SetOwn(Own{Text: second})
		time.Sleep(80 * time.Millisecond)
		w.Net.CutStreams("n0", "n1")
		w.Eventually("learned", 5*time.Second, learner.has(second))
		if state := learner.service.State(); state.Source != "n0" || !state.Orphaned.IsZero() {
			t.Errorf("its state is %+v", state)
		}
	})
}

func TestDocumentThatDoesNotMatchItsDigestIsNotApplied(t *testing.T) {
	inPair(t, func(w *simcluster.World[*testNode], source, learner *testNode) {
		source.service.mu.Lock()
		source.service.settings.beginLineage(&candidate{document: &document{blob: blobOf([]byte("right")), text: []byte("wrong")}, node: "n0"})
		source.service.updateOffer()
		source.service.mu.Unlock()
		peer := source.service.host.Peer("n1")
		for _, frame := range []byte{wire.SettingsOffer, wire.SettingsWant, wire.SettingsPart} {
			peer.Send(link.Deltas, frame, []byte("?"))
		}
		time.Sleep(5 * time.Second)
		w.Eventually("without settings", 0, learner.has(nil))
		source.service.SetOwn(Own{Text: []byte("other")})
		w.Eventually("learned", 2*time.Second, learner.has([]byte("other")))
	})
}

// A node of release 0.14.0 sends two reports. It treats a peer without shares_keys as a node of an
// older release, and sends that peer all tenants.
func TestOffersAreCompatibleWithTheLastRelease(t *testing.T) {
	if o := readOffer([]byte(`{"shares_keys":true,"reports":[{"undecided":true},{}]}`)); o == nil || !o.SharesKeys || !o.Reports[0].IsUndecided {
		t.Errorf("read %+v", o)
	}
	if text, _ := json.Marshal(offer{}); string(text) != `{"shares_keys":false,"reports":[{}]}` {
		t.Errorf("sent %s", text)
	}
}

func FuzzFrames(f *testing.F) {
	f.Add(position{"digest", 300}.encode())
	f.Add([]byte(`{"reports":[{"history":{"digest":"` + strings.Repeat("a", 64) + `","bytes":5}},{}],"keys_required":true}`))
	f.Add([]byte(`{"reports":[{"in_force":{"digest":"` + strings.Repeat("a", 64) + `","bytes":5,"source":"n0","rank":3}},{}]}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		if at, _, ok := readPosition(body); ok && (at.offset < 0 || at.offset >= maxBytes) {
			t.Errorf("took %+v", at)
		}
		if o := readOffer(body); o != nil && o.Reports[0].History.Bytes > maxBytes {
			t.Errorf("took %+v", o)
		}
	})
}
