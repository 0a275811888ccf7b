package node

import (
	"log/slog"
	"net"
	"path/filepath"
	"testing"

	"kvca/cmd/kvca/node/config"
)

func TestNodesFromTheSameFilesReturnToTheirOwnDefaultStateDirs(t *testing.T) {
	shared := filepath.Join(t.TempDir(), "setup")
	open := func(listen string) *Node {
		t.Helper()
		s, err := config.Load(config.Sources{Flags: map[string][]string{"listen": {listen}, "admin": {"127.0.0.1:0"}, "gossip": {config.Off}}})
		if err != nil {
			t.Fatal(err)
		}
		s.Access.DefaultStateDir = shared
		n, err := New(s, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.Close)
		return n
	}
	first := open("127.0.0.1:0")
	first.drains.set("e1", true)
	second := open("127.0.0.1:0")
	if len(second.drains.facts()) != 1 {
		t.Error("the second node starts without the state of the first")
	}
	address := second.listeners.byFlag("listen").Addr().String()
	_, port, _ := net.SplitHostPort(address)
	first.Close()
	second.Close()
	second, first = open(address), open("127.0.0.1:0")
	if first.state.Path("") != shared || second.state.Path("") != shared+"-"+port {
		t.Errorf("started in the other order, the nodes have %s and %s", first.state.Path(""), second.state.Path(""))
	}
	second.listeners.byFlag("listen").Close() // the node is draining, or listens on that port at another address
	if third := open(address); len(third.drains.facts()) != 1 {
		t.Error("a third node starts without the state of the second")
	}
}
