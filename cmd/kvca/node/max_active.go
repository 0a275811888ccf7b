package node

import (
	"cmp"
	"context"
	"time"

	"kvca/cmd/kvca/config"
	"kvca/proxy/timing"
)

// Nodes with different values of --max-active would not share the engines: the one with the higher limit takes every place that
// becomes free, and the other's clients get no answer. So all nodes use the value of one of them.

const (
	// followsMaxActive is the compared setting by which a node tells that it can use a peer's value. Releases up to 0.7.0 can't.
	followsMaxActive = "follows max-active"
	// followEvery is how soon a node notices another value.
	followEvery = 250 * time.Millisecond
)

// followMaxActive keeps the cluster's --max-active in force, until ctx ends.
func (n *Node) followMaxActive(ctx context.Context) {
	for range timing.Ticks(ctx, followEvery) {
		n.applying.Lock()
		cfg := n.current.Load().Proxy
		peer := ""
		cfg.MaxActive, peer = n.leadingMaxActive(cfg.MaxActive)
		if cfg.MaxActive != n.proxy.MaxActive() && n.proxy.Reconfigure(cfg) == nil { // the rest of cfg is in force, and so valid
			n.log.Info("using the cluster's max-active", "max_active", config.FormatMaxActive(cfg.MaxActive), "of_node", cmp.Or(peer, cfg.Node))
		}
		n.applying.Unlock()
	}
}

// leadingMaxActive returns the value that is to be in force, and the peer that has set it, or "" for this node's own.
func (n *Node) leadingMaxActive(own int) (value int, peer string) {
	if n.peers == nil {
		return own, ""
	}
	peer, text := n.peers.LeadingSetting("max-active", followsMaxActive)
	value, err := config.ParseMaxActive(cmp.Or(text, "0"))
	if peer == "" || err != nil {
		return own, ""
	}
	return value, peer
}
