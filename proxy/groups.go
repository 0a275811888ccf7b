package proxy

import (
	"cmp"
	"math/rand/v2"

	"kvca/proxy/internal/group"
	"kvca/proxy/internal/turn"
)

func (c *activeConfig) shares() group.Shares { return c.GroupShares }

// identifyGroup sets the request's sideKey. A subagent stays with its parent.
func (r *routing) identifyGroup() {
	cfg, session := r.client.cfg, r.request.Session
	if len(cfg.GroupShares) == 0 { // hashing would be in vain, unless a share is set while the request waits
		r.sideKey = turn.SideKey{Hash: rand.Uint64(), OfOneTurn: true}
		return
	}
	scope := sessionScope(cfg.Key, r.models.caller.name(), r.parsed.Model)
	switch {
	case session.Key != 0 && r.sessionName() != "":
		r.sideKey = turn.SideKey{Hash: uint64(cmp.Or(session.Parent, session.Key))}
	case r.parser != nil && len(r.parser.outline.Opening) > 0:
		r.sideKey = turn.SideKey{Hash: scope.with(r.parser.outline.Opening).K0}
	case len(r.body.data) > 0:
		r.sideKey = turn.SideKey{Hash: scope.with(r.body.data).K0, OfOneTurn: true}
	default:
		r.sideKey = turn.SideKey{Hash: scope.with([]byte(r.client.id)).K0, OfOneTurn: true}
	}
}
