package cluster

import "kvca/cluster/member"

// SetKeyPolicy replaces Config.KeyPolicy. It does not wait. The policy is gossiped, so a peer
// learns about the keys even while its links are blocked.
func (c *Cluster) SetKeyPolicy(p member.KeyPolicy) { c.members.SetKeyPolicy(p) }

// KeysRequired reports whether any peer has required API keys since this node started.
func (c *Cluster) KeysRequired() bool { return c.keysRequired.Load() }

// PeerWithKeyPolicy returns the name of a peer that most recently reported this policy, or "". The
// peer may have left since then.
func (c *Cluster) PeerWithKeyPolicy(p member.KeyPolicy) string {
	for _, m := range c.members.Members() {
		if m.Name != c.cfg.Node && m.Meta.Keys == p {
			return m.Name
		}
	}
	return ""
}
