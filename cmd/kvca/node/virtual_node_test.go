package node

import (
	"log/slog"
	"net/http"
	"testing"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

// virtualNode is a node in front of one simulated engine, on an in-memory network.
type virtualNode struct {
	*running
	engine     *engine.Server
	clientHost *simtest.Host
}

// inVirtualTime runs a test on a ready node with these flags. The node's backend is e, which publishes KV events.
func inVirtualTime(t *testing.T, flags map[string][]string, test func(*testing.T, *virtualNode)) {
	simtest.Test(t, func(t *testing.T) {
		network := simtest.NewNetwork(1)
		t.Cleanup(network.Close)
		v := &virtualNode{engine: startVirtualEngine(t, network.Host("engine")), clientHost: network.Host("client")}

		flags["backend"] = []string{"e=http://" + network.Host("engine").IP().String()} // a name would go to the real resolver
		n, err := NewOn(simtest.NodeNetwork{Host: network.Host("gateway")}, standaloneSettings(t, flags), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		transport := &http.Transport{DialContext: simtest.NodeNetwork{Host: v.clientHost}.Dial}
		v.running = startUntilReady(t, n, &http.Client{Transport: transport, Timeout: waitLimit})
		test(t, v)
	})
}

// startVirtualEngine serves the model sim at the host's port 80 until the test ends.
func startVirtualEngine(t *testing.T, host *simtest.Host) *engine.Server {
	events := engine.Events{Endpoint: "tcp://*:5557", Replay: "tcp://*:5657"}
	e, err := nodetest.StartEngine(host, nodetest.EngineConfig{ServerConfig: engine.ServerConfig{Model: "sim", Events: events}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Close)
	return e.Server
}
