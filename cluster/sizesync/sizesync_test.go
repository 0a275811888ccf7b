package sizesync

import (
	"slices"
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// sentSizes is an environment that records the sizes sent to each peer.
type sentSizes map[string][]int64

func (s sentSizes) Send(to string, _ link.Lane, kind byte, body []byte) bool {
	if r := wire.NewReader(body); kind == wire.CacheSizes {
		s[to] = append(s[to], r.CacheSize().Tokens)
	}
	return true
}

func (sentSizes) Wait(<-chan struct{}, time.Duration) bool { return false }
func (sentSizes) RTT(string) time.Duration                 { return time.Millisecond }
func (sentSizes) CloseLink(string)                         {}

func TestLaterSizeWins(t *testing.T) {
	var applied []int64
	sizes := New(func(_ state.BackendNumber, tokens int64) { applied = append(applied, tokens) })
	locations, _ := blockmap.New(blockmap.Config{MaxBytes: blockmap.MinBytes, TTL: time.Minute})
	sent := sentSizes{}
	node, err := cluster.NewSimNode(cluster.Config{
		Node: "node", Cluster: "test", Boot: 1, BlockSize: 512, HashKey: chain.DeriveKey("test"), Ledger: ledger.New(), Map: locations,
		Services: []cluster.Service{sizes}, Now: func() time.Duration { return time.Hour }, Rand: func() uint64 { return 1 },
	}, sent)
	if err != nil {
		t.Fatal(err)
	}
	node.Open(0, "gpu")
	peers := []link.Hello{node.Hello()}
	peers[0].Node = "current"
	node.SetMembers(peers)
	node.Connect(peers[0])

	sizes.Publish(0, 100)
	node.Tick()
	frame := func(backend string, tokens int64, age time.Duration) []byte {
		return wire.AppendCacheSize(nil, wire.CacheSize{Backend: ring.Key(backend), Tokens: tokens, Age: age})
	}
	for _, body := range [][]byte{frame("gpu", 1, time.Second), frame("unknown", 2, 0), frame("gpu", 3, 0)[:9], frame("gpu", 200, 0)} {
		node.Deliver("current", wire.CacheSizes, body)
	}
	for range repairTicks {
		node.Tick()
	}
	if !slices.Equal(applied, []int64{200}) || !slices.Equal(sent["current"], []int64{100, 200}) {
		t.Errorf("applied %v, sent %v", applied, sent)
	}
	node.Deliver("current", wire.Digest, wire.AppendDigest(nil, 1, 0, new(blockmap.Digest)))
	node.AnswerDigest(t.Context(), "current")
	if !slices.Equal(sent["current"], []int64{100, 200, 200}) {
		t.Errorf("sent %v, want the size once more with a snapshot", sent)
	}
	node.Close(0)
	if len(sizes.sizes) > 0 {
		t.Error("a closed backend keeps its size")
	}
}
