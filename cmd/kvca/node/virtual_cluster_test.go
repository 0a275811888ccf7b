package node

import (
	"log/slog"
	"net/http"
	"testing"
	"time"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// virtualCluster runs nodes in virtual time. All join the node "a".
type virtualCluster struct{ network *simtest.Network }

func inVirtualCluster(t *testing.T, test func(*testing.T, virtualCluster)) {
	longtest.SkipIfShort(t)
	simtest.Test(t, func(t *testing.T) {
		network := simtest.NewNetwork(1)
		network.SetStreams(time.Millisecond, 0)
		t.Cleanup(func() {
			network.Close()
			time.Sleep(time.Hour)
		})
		test(t, virtualCluster{network})
	})
}

// file returns a node's configuration with additional settings.
func (v virtualCluster) file(name, settings string) string {
	return nodetest.NewConfig(v.network.Host(name), v.network.Host("a")).YAML() + settings
}

func (v virtualCluster) run(t *testing.T, name, settings string) *configured {
	network := simtest.NodeNetwork{Host: v.network.Host(name)}
	newNode := func(s *config.Settings, log *slog.Logger) (*Node, error) { return NewOn(network, s, log) }
	return runFileWith(t, v.file(name, settings), newNode, &http.Transport{DialContext: network.Dial})
}
