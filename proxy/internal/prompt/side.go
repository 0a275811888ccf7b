package prompt

import (
	"cmp"
	"math/rand/v2"
	"time"

	"kvca/proxy/internal/preamble"
	"kvca/proxy/internal/waiting"
	"kvca/router"
)

// identifySide sets the request's SideKey. A subagent stays with its parent. A dry run teaches nothing.
func (r *reader) identifySide() {
	cfg, s := r.client.Config, r.Request.Session
	if len(cfg.GroupShares) == 0 { // hashing would be in vain, unless a share is set while the request waits
		r.SideKey = waiting.SideKey{Hash: rand.Uint64(), OfOneTurn: true}
		return
	}
	scope := sessionScope(cfg.Key, r.models.caller.Name(), r.Parsed.Model)
	switch {
	case s.Key != 0 && r.sessionName() != "":
		r.SideKey = waiting.SideKey{Hash: uint64(cmp.Or(s.Parent, s.Key))}
	case r.parser != nil && len(r.parser.outline.Ends) > 0:
		r.SideKey = waiting.SideKey{Hash: r.conversationKey(scope)}
	case len(r.body.Data) > 0:
		r.SideKey = waiting.SideKey{Hash: scope.with(r.body.Data).K0, OfOneTurn: true}
	default:
		r.SideKey = waiting.SideKey{Hash: scope.with([]byte(r.client.ID)).K0, OfOneTurn: true}
	}
}

// conversationKey tells a conversation without a name from others, by its messages.
func (r *reader) conversationKey(scope keyHasher) uint64 {
	o := &r.parser.outline
	c := preamble.Conversation{K0: scope.K0, K1: scope.K1, Messages: o.Messages, Ends: o.Ends, LastUser: o.LastUser}
	if r.Call.DryRun || len(r.Backends) == 0 {
		return preamble.Key(&c, preambleNotes{router: r.Call.Env.Router})
	}
	return r.service.preambles.Key(&c, preambleNotes{r.Call.Env.Router, r.Backends[0]})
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
