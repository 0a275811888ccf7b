package node

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"
	"time"

	"kvca/cmd/kvca/node/config"
	"kvca/internal/timing"
)

// followEvery is how soon a node notices another value.
const followEvery = 250 * time.Millisecond

// followMaxActive keeps the cluster's --max-active in effect, until ctx ends. Nodes with different
// values would not share the engines: the one with the higher limit takes all capacity that becomes
// free, and the other's clients get no response.
//
// Package settingsync decides whose files count. Each node tells its peers whether its own value is
// the value in those files, and all take the value of the oldest node that has it. Only if no live
// node has it, as after the source has left permanently, does the oldest of all decide.
func (n *Node) followMaxActive(ctx context.Context) {
	for range timing.Ticks(ctx, followEvery) {
		n.useLeadingMaxActive()
	}
}

func (n *Node) useLeadingMaxActive() {
	n.applying.Lock()
	defer n.applying.Unlock()
	cfg := n.current.Load().Proxy
	peer := ""
	cfg.MaxActive, peer = n.leadingMaxActive(cfg.MaxActive)
	// The rest of cfg is in effect, and so valid.
	if cfg.MaxActive != n.proxy.MaxActive() && n.proxy.Reconfigure(cfg) == nil {
		n.log.Info("using the cluster's max-active", "max_active", config.FormatMaxActive(cfg.MaxActive), "of_node", cmp.Or(peer, cfg.Node))
	}
}

// leadingMaxActive returns the value that is to be in effect, and the peer that has set it, or ""
// for this node's own.
func (n *Node) leadingMaxActive(own int) (value int, peer string) {
	if n.peers == nil {
		return own, ""
	}
	peer, text := n.peers.Settings.LeadingSetting("max-active")
	value, err := config.ParseMaxActive(cmp.Or(text, "0"))
	if peer == "" || err != nil {
		return own, ""
	}
	return value, peer
}

// hasClustersMaxActive reports whether the node's --max-active is the value in the cluster's
// settings.
func (l *learner) hasClustersMaxActive(s *config.Settings) bool {
	text, isOwn := l.sync.SettingsInForce()
	var inForce config.Learned
	if isOwn || json.Unmarshal(text, &inForce) != nil {
		return isOwn
	}
	value, err := config.ParseMaxActive(cmp.Or(strings.Join(inForce.Values["max-active"], ""), "0"))
	return err == nil && value == s.Proxy.MaxActive
}

// peersAreFair reports whether no peer has --max-active 0, or a release that queues only under
// --max-active.
func (n *Node) peersAreFair() bool {
	return n.peers == nil || n.peers.Settings.AllPeersHave(config.FairSetting, "true")
}
