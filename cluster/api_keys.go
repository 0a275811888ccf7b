package cluster

import (
	"slices"

	"kvca/cluster/member"
)

// This file tells whether a cluster's clients need API keys. Each node gossips its policy with its membership, so a node hears of keys
// even while its links are blocked. Releases up to 0.10.0 tell only in their roster, the frame with their backends and settings.

// KeysSetting is the name in Config.Settings that a node has while it checks API keys.
const KeysSetting = "keys-file"

// SetKeyPolicy replaces Config.KeyPolicy. It does not wait.
func (c *Cluster) SetKeyPolicy(p member.KeyPolicy) { c.members.SetKeyPolicy(p) }

// KeysRequired reports whether any peer has required API keys since this node started.
func (c *Cluster) KeysRequired() bool { return c.keysRequired.Load() }

// OpenNodes returns the live nodes that serve every client by mistake, sorted. That is so while another live node requires keys.
func (c *Cluster) OpenNodes() (names []string) {
	members := slices.DeleteFunc(slices.Clone(c.members.Members()), func(m member.Member) bool { return !m.State.Live() })
	anyRequires := false
	for _, m := range members {
		switch c.keyPolicyOf(&m) {
		case member.KeysRequired:
			anyRequires = true
		case member.KeysMissing:
			names = append(names, m.Name)
		}
	}
	if !anyRequires {
		return nil
	}
	return names
}

func (c *Cluster) keyPolicyOf(m *member.Member) member.KeyPolicy {
	p := c.peers.get(m.Name)
	if m.Meta.Keys != member.KeysUntold || p == nil {
		return m.Meta.Keys
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.settings[KeysSetting] != "":
		return member.KeysRequired
	case p.moreSettings != nil: // releases up to 0.5.0 may check keys without saying so
		return member.KeysMissing
	}
	return member.KeysUntold
}
