package cluster

import "kvca/cluster/member"

// SetKeyPolicy replaces Config.KeyPolicy. It does not wait. The policy is gossiped, so a peer hears of keys even while its links are blocked.
func (c *Cluster) SetKeyPolicy(p member.KeyPolicy) { c.members.SetKeyPolicy(p) }

// KeysRequired reports whether any peer has required API keys since this node started.
func (c *Cluster) KeysRequired() bool { return c.keysRequired.Load() }

// PeerWithKeyPolicy returns the name of a peer that has told this policy last, or "". The peer may be gone since.
func (c *Cluster) PeerWithKeyPolicy(p member.KeyPolicy) string {
	for _, m := range c.members.Members() {
		if m.Name != c.cfg.Node && m.Meta.Keys == p {
			return m.Name
		}
	}
	return ""
}
