package proxy

import (
	"cmp"
	"math/rand/v2"
	"time"

	"kvca/proxy/internal/backendstats"
	"kvca/proxy/internal/group"
	"kvca/proxy/internal/preamble"
	"kvca/proxy/internal/turn"
	"kvca/router"
)

func (c *activeConfig) shares() group.Shares { return c.GroupShares }

// identifySide sets the request's sideKey. A subagent stays with its parent. A dry run teaches nothing.
func (p *Proxy) identifySide(r *routing, dryRun bool) {
	cfg, s := r.client.cfg, r.request.Session
	if len(cfg.GroupShares) == 0 { // hashing would be in vain, unless a share is set while the request waits
		r.sideKey = turn.SideKey{Hash: rand.Uint64(), OfOneTurn: true}
		return
	}
	scope := sessionScope(cfg.Key, r.models.caller.name(), r.parsed.Model)
	switch {
	case s.Key != 0 && r.sessionName() != "":
		r.sideKey = turn.SideKey{Hash: uint64(cmp.Or(s.Parent, s.Key))}
	case r.parser != nil && len(r.parser.outline.Ends) > 0:
		r.sideKey = turn.SideKey{Hash: p.conversationKey(r, scope, dryRun)}
	case len(r.body.data) > 0:
		r.sideKey = turn.SideKey{Hash: scope.with(r.body.data).K0, OfOneTurn: true}
	default:
		r.sideKey = turn.SideKey{Hash: scope.with([]byte(r.client.id)).K0, OfOneTurn: true}
	}
}

// conversationKey tells a conversation without a name from others, by its messages.
func (p *Proxy) conversationKey(r *routing, scope keyHasher, dryRun bool) uint64 {
	o := &r.parser.outline
	c := preamble.Conversation{K0: scope.K0, K1: scope.K1, Messages: o.Messages, Ends: o.Ends, LastUser: o.LastUser}
	if dryRun || len(r.backends) == 0 {
		return preamble.Key(&c, preambleNotes{router: p.router})
	}
	return p.preambles.Key(&c, preambleNotes{p.router, r.backends[0]})
}

// preambleNotes keeps preamble.Notes among the sessions, each of which has a backend.
type preambleNotes struct {
	router  *router.Router
	backend *router.Backend
}

func (n preambleNotes) Put(key uint64) { n.router.PutNote(key, n.backend) }

func (n preambleNotes) Find(key uint64) (time.Duration, bool) {
	return n.router.FindNote(key)
}

// groupOfBackend returns where the group metrics count a backend. It returns false while no backend has had a group.
func (p *Proxy) groupOfBackend(id string) (backendstats.Group, bool) {
	if !p.pool.MayHaveGroups() {
		return backendstats.Group{}, false
	}
	b := p.pool.Get(id)
	if b == nil {
		return backendstats.Group{}, false
	}
	return backendstats.Group{Model: b.BaseModel(), Name: b.Facts().Group()}, true
}
