package kvsync

import (
	"errors"
	"fmt"

	"kvca/cluster/agent"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/kvindex"
	"kvca/state/ring"
)

// agentLink is a connected agent. The link's reader applies its frames directly, since nothing else
// uses that link.
type agentLink struct {
	name   string
	link   *link.Peer
	token  string
	offers map[wire.SourceID]*offer // guarded by Service.mu
	// refused keeps the offers for backends that the credential does not list yet.
	refused map[wire.SourceID]refusedOffer // guarded by Service.mu
	event   wire.Event                     // scratch of the reader
}

type refusedOffer struct {
	backend  string
	received wire.SourceOffer
}

// maxAgentOffers bounds what one agent may offer.
const maxAgentOffers = 4096

// Reasons for dropping an agent's frame. They are label values.
const (
	dropNotRegistered = "not_registered" // its credential does not list the backend
	dropUnwanted      = "unwanted"       // this node reads the backend itself, or has it from another agent
	dropMalformed     = "malformed"
	dropTooMany       = "too_many" // offers
)

var agentDrops = []string{dropNotRegistered, dropUnwanted, dropMalformed, dropTooMany}

// agentHandler handles the links of agents.
type agentHandler struct{ x *Service }

// Up implements link.Receiver.
func (a agentHandler) Up(p *link.Peer) {
	al := &agentLink{name: p.Name(), link: p, offers: make(map[wire.SourceID]*offer), refused: make(map[wire.SourceID]refusedOffer)}
	if token, ok := a.x.credentials().Token(al.name); ok {
		al.token = string(token)
	}
	a.x.mu.Lock()
	defer a.x.mu.Unlock()
	a.x.agents[p] = al
	a.x.metrics.agents.Set(float64(len(a.x.agents)))
}

// Down implements link.Receiver: what the agent described is forgotten.
func (a agentHandler) Down(p *link.Peer, _ error) {
	a.x.mu.Lock()
	defer a.x.mu.Unlock()
	al := a.x.agents[p]
	delete(a.x.agents, p)
	for _, o := range al.offers {
		a.x.withdraw(o)
	}
	a.x.metrics.agents.Set(float64(len(a.x.agents)))
}

// Frame implements link.Receiver.
func (a agentHandler) Frame(p *link.Peer, kind byte, body []byte) {
	a.x.mu.Lock()
	al := a.x.agents[p]
	a.x.mu.Unlock()
	r := wire.NewReader(body)
	switch kind {
	case wire.AgentOffer:
		a.x.handleAgentOffer(al, &r)
	case wire.AgentPart:
		a.x.handleAgentPart(al, &r)
	default:
		return // a later version's
	}
	if r.Bad() {
		a.x.countDropped(al, dropMalformed, errors.New("a frame can't be read"))
	}
}

// countDropped counts a dropped frame and logs it, rate-limited.
func (x *Service) countDropped(al *agentLink, reason string, err error) {
	x.metrics.dropped.WithLabelValues(reason).Inc()
	x.warn("agent "+al.name+" "+reason, "dropped a frame from a forwarder", fmt.Errorf("agent %s: %w", al.name, err))
}

func (x *Service) credentials() agent.Credentials { return x.cfg.Agents() }

func (x *Service) handleAgentOffer(al *agentLink, r *wire.Reader) {
	backend, received := r.AgentOffer()
	if r.Bad() {
		return
	}
	switch {
	case !x.credentials().Allows(al.name, backend) || received.ID.Key != ring.Key(backend):
		x.deferAgentOffer(al, backend, received)
		x.countDropped(al, dropNotRegistered, fmt.Errorf("it reports backend %q, which its credential does not list: add it there, or remove it from the forwarder", backend))
		return
	case x.tooMany(al, received.ID):
		x.countDropped(al, dropTooMany, fmt.Errorf("it offers more than %d sources", maxAgentOffers))
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	o := al.offers[received.ID]
	if received.Gone {
		if o != nil {
			delete(al.offers, received.ID)
			x.withdraw(o)
		}
		return
	}
	x.addAgentOffer(al, backend, &received)
}

// addAgentOffer adds an offer that the agent's credential allows. The caller holds mu.
func (x *Service) addAgentOffer(al *agentLink, backend string, received *wire.SourceOffer) {
	delete(al.refused, received.ID)
	o := al.offers[received.ID]
	if o == nil {
		x.agentOffers++
		o = &offer{state: x.sourceFor(received.ID), agent: al, serial: x.agentOffers, model: x.modelOf(backend)}
		al.offers[received.ID] = o
		o.state.offers = append(o.state.offers, o)
	}
	x.updateOffer(o, received)
}

// deferAgentOffer keeps a refused offer in case the credential changes, because the agent sends it
// only once.
func (x *Service) deferAgentOffer(al *agentLink, backend string, received wire.SourceOffer) {
	x.mu.Lock()
	defer x.mu.Unlock()
	switch {
	case received.Gone || received.ID.Key != ring.Key(backend):
		delete(al.refused, received.ID)
	case len(al.offers)+len(al.refused) < maxAgentOffers:
		al.refused[received.ID] = refusedOffer{backend, received}
	}
}

func (x *Service) tooMany(al *agentLink, id wire.SourceID) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return al.offers[id] == nil && len(al.offers) >= maxAgentOffers
}

// modelOf returns a backend's first model, for display.
func (x *Service) modelOf(backend string) string {
	if x.cfg.ModelsOf == nil {
		return ""
	}
	if models := x.cfg.ModelsOf(backend); len(models) > 0 {
		return models[0]
	}
	return ""
}

func (x *Service) handleAgentPart(al *agentLink, r *wire.Reader) {
	part := r.Part()
	if r.Bad() {
		return
	}
	x.mu.Lock()
	o := al.offers[part.ID]
	unwanted := o != nil && o != o.state.chosen
	if unwanted {
		o.unsubscribeDue = true
	}
	x.mu.Unlock()
	switch {
	case o == nil:
		x.countDropped(al, dropNotRegistered, errors.New("it reports a backend that it may not report, or has not offered"))
		return
	case unwanted:
		x.countDropped(al, dropUnwanted, errors.New("it reports a backend that this node already reads, or does not know"))
		return
	}
	// applyPart returns true when a full copy of the source begins or ends. Lookups see the source
	// only while its copy is complete.
	if x.applyPart(o, &part, func() bool { return x.applyEvents(o.feed, al, r) }) {
		x.mu.Lock()
		o.updateVisibility(o.live)
		x.mu.Unlock()
	}
}

// applyEvents applies an engine's events to a feed. It returns false if they are malformed.
func (x *Service) applyEvents(f *Feed, al *agentLink, r *wire.Reader) bool {
	for r.Rest() > 0 {
		if r.Event(&al.event); r.Bad() {
			return false
		}
		switch s := &al.event.Stored; {
		case al.event.Removed:
			f.Remove(s.Hashes, s.Tier)
		case al.event.HitEnd != kvindex.EndsAnywhere:
			f.SetCheckpoint(s.Parent, al.event.HitEnd == kvindex.Checkpoint)
		default:
			f.Store(s) //nolint:errcheck // the source counts what it can't take
		}
	}
	return true
}

// checkAgents applies the current credentials: it closes revoked links, and withdraws or admits
// offers. The caller holds mu.
func (x *Service) checkAgents() {
	if len(x.agents) == 0 {
		return
	}
	known := x.credentials()
	for p, al := range x.agents {
		if token, ok := known.Token(al.name); !ok || string(token) != al.token {
			p.Close(errors.New("the credential is not valid any more"))
			continue
		}
		for id, o := range al.offers {
			if backend, _, ok := x.host.Backend(id.Key); ok && !known.Allows(al.name, backend) {
				delete(al.offers, id)
				al.refused[id] = refusedOffer{backend, wire.SourceOffer{ID: id, Live: o.live, Problem: o.problem}}
				x.withdraw(o)
			}
		}
		for _, was := range al.refused {
			if known.Allows(al.name, was.backend) {
				x.addAgentOffer(al, was.backend, &was.received)
			}
		}
	}
}
