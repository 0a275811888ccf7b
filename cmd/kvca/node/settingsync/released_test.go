package settingsync

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/test/simtest/simcluster"
	"kvca/internal/seal"
)

// mixedNode runs this release as n0, with itself as the keyring. Any other name speaks the frames of release 0.13.0.
type mixedNode struct {
	simcluster.Node
	service *Service
	host    *cluster.Host

	mu sync.Mutex
	// tenants are the keyring's. used and adopted are what it was passed.
	tenants, used, adopted string
	// texts are those that the earlier release serves, and heard is the last report on tenants that it has got.
	texts map[string][]byte
	heard report
}

func (n *mixedNode) NewServices() []cluster.Service {
	if n.Name != "n0" {
		return []cluster.Service{n}
	}
	n.service = New(Config{Node: n.Name, Keys: n})
	return []cluster.Service{n.service}
}

func (n *mixedNode) locked(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

func (n *mixedNode) Shares() bool                      { return true }
func (n *mixedNode) SetPeerShares(*cluster.Peer, bool) {}
func (n *mixedNode) IsEmpty() bool                     { return len(n.Export()) == 0 }

func (n *mixedNode) Export() (text []byte) {
	n.locked(func() { text = []byte(n.tenants) })
	return text
}

func (n *mixedNode) UseExport(text []byte, isRevoked func(string) bool) {
	n.locked(func() {
		n.used = fmt.Sprint(string(text), isRevoked("by edit"), isRevoked("by start"), isRevoked("restored"))
	})
}

func (n *mixedNode) AdoptRevocations(isRevoked func(string) bool) {
	n.locked(func() { n.adopted = fmt.Sprint(isRevoked("by edit"), isRevoked("by start"), isRevoked("restored")) })
}

func (n *mixedNode) Register(host *cluster.Host) cluster.Hooks {
	n.host = host
	return cluster.Hooks{Kinds: []byte{wire.SettingsOffer, wire.SettingsWant}, Handle: func(from *cluster.Peer, frame byte, body []byte) {
		n.locked(func() {
			if frame == wire.SettingsOffer {
				n.heard = readOffer(body).Reports[tenantsKind]
				return
			}
			at, _, _ := readPosition(body)
			from.Send(link.Deltas, wire.SettingsPart, at.encode(), n.texts[at.digest])
		})
	}}
}

func (n *mixedNode) heardDecision() (d *decision) {
	n.locked(func() { d = n.heard.InForce })
	return d
}

func (n *mixedNode) offerTenants(isSource bool) {
	doc := newDocument(seal.New(nil).Seal([]byte("theirs")))
	history := newDocument(seal.New(nil).Seal(fmt.Appendf(nil, `{"revocations":{"%s 1 ":{"c":1},"%s 2 n1":{"c":2},"%s 3 ":{"n":1,"c":3}}}`,
		shortDigestOf("by edit"), shortDigestOf("by start"), shortDigestOf("restored"))))
	n.locked(func() { n.texts = map[string][]byte{doc.Digest: doc.text, history.Digest: history.text} })
	r := report{InForce: &decision{blob: doc.blob, Source: "n1", Lineage: "old", Epoch: 7}, History: history.blob}
	if isSource {
		r.Own = doc.Digest
	}
	text, _ := json.Marshal(offer{Reports: [kinds]report{tenantsKind: r}})
	n.host.Peer("n0").Send(link.Deltas, wire.SettingsOffer, text)
	time.Sleep(time.Second)
}

func TestTenantsPassToAndFromTheEarlierRelease(t *testing.T) {
	simcluster.Test(t, 1, func() *mixedNode { return new(mixedNode) }, func(w *simcluster.World[*mixedNode]) {
		w.Start(2, 1)
		current, earlier := w.Nodes[0], w.Nodes[1]
		ctx, stop := context.WithCancel(w.T.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() { current.service.Run(ctx) })
		w.Eventually("together", 5*time.Second, w.Together)
		setTenants := func(text string) {
			current.locked(func() { current.tenants = text })
			current.service.NoteKeysChanged()
			time.Sleep(time.Second)
		}

		earlier.offerTenants(true)
		setTenants("first")
		current.locked(func() {
			if current.used != "theirstrue true false" || current.adopted != "true false false" || earlier.heardDecision() != nil {
				t.Errorf("beside a source it has used %q, adopted %q and offered %+v", current.used, current.adopted, earlier.heardDecision())
			}
		})
		earlier.offerTenants(false)
		setTenants("second")
		offered := earlier.heardDecision()
		if offered == nil || offered.Lineage != "old" || offered.Epoch != 9 {
			t.Fatalf("without a source it offers %+v", offered)
		}
		if text, _ := seal.New(nil).Open(current.service.textOf(offered.Digest)); string(text) != "second" {
			t.Errorf("it serves %q", text)
		}
	})
}
