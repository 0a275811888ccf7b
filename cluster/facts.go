package cluster

import (
	"maps"
	"sync"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ring"
)

// A fact is a small versioned entry of which the latest wins on all nodes. A backend's generation counts how often it has lost its cache.
// A drained backend takes no new requests. A fact's Subject is a backend's id or a node's name. Its Value is the generation, the digest of
// settings, or a switch: 1 for drained or added, 0 for undrained or removed.

// factStore holds the rare updates that every node needs: generations of backends, operators' changes,
// and digests of settings. They are gossiped, and also sent over links, since gossip loses some.
type factStore struct {
	*shared
	blocks *blockSync

	mu           sync.Mutex
	generations  map[string]uint64 // generation by backend
	drained      map[string]member.Fact
	fleet        map[string]member.Fact // what operators added and removed
	digests      map[string]uint64      // of settings, by node
	settings     map[string]string      // this node's; replaced, never changed
	moreSettings map[string]string      // likewise; see SetMoreSettings
	changeCount  uint64                 // of settings, since the start
}

func (f *factStore) generation(id string) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.generations[id]
}

func (f *factStore) publishGeneration(id string, generation uint64) {
	f.mu.Lock()
	f.generations[id] = max(f.generations[id], generation)
	f.mu.Unlock()
	f.publish(member.Fact{Kind: member.Generation, Subject: id, Version: generation, Value: generation, Origin: f.cfg.Node})
}

// publish sends a fact by gossip, which reaches unlinked nodes, and over the links, which are
// reliable.
func (f *factStore) publish(fact member.Fact) {
	f.members.Publish(fact)
	one, err := member.AppendFact(nil, &fact)
	if err != nil {
		return // membership has counted it
	}
	b := wire.AppendBytes(nil, one)
	f.peers.broadcast(link.Deltas, wire.Facts, b)
}

func (f *factStore) publishDrain(id string, on bool) {
	f.mu.Lock()
	fact := member.Fact{Kind: member.Drain, Subject: id, Version: f.drained[id].Version + 1, Origin: f.cfg.Node}
	if on {
		fact.Value = 1
	}
	f.drained[id] = fact
	f.mu.Unlock()
	f.publish(fact)
}

// apply applies a new fact, on the membership's goroutine.
func (f *factStore) apply(fact member.Fact) {
	f.mu.Lock()
	switch fact.Kind {
	case member.Generation:
		f.generations[fact.Subject] = max(f.generations[fact.Subject], fact.Value)
	case member.Digest:
		f.digests[fact.Subject] = fact.Value
	case member.Drain:
		f.drained[fact.Subject] = fact
		state.Wake(f.fleetChanged)
	case member.Fleet:
		f.fleet[fact.Subject] = fact
		state.Wake(f.fleetChanged)
	}
	f.mu.Unlock()
	if e := f.backends.withKey(ring.Key(fact.Subject)); fact.Kind == member.Generation && e != nil {
		f.blocks.adoptGeneration(e, fact.Value)
	}
}

// catchUp takes the operators' changes that the membership has merged, and has yet to pass to apply.
func (f *factStore) catchUp() {
	merged := f.members.Facts()
	f.mu.Lock()
	defer f.mu.Unlock()
	byKind := map[member.FactKind]map[string]member.Fact{member.Drain: f.drained, member.Fleet: f.fleet}
	for _, fact := range merged {
		if known := byKind[fact.Kind]; known != nil && fact.Version > known[fact.Subject].Version {
			known[fact.Subject] = fact
		}
	}
}

// publishFleetChange publishes that an operator added or removed a backend. text describes an added backend in JSON. An addition without
// text adds nothing, and only cancels a removal. Adding also clears a drain.
func (f *factStore) publishFleetChange(id, text string, added bool) {
	f.mu.Lock()
	fact := member.Fact{Kind: member.Fleet, Subject: id, Version: f.fleet[id].Version + 1, Origin: f.cfg.Node, Text: text}
	if added {
		fact.Value = 1
	}
	f.fleet[id] = fact
	drained := added && f.drained[id].Value != 0
	f.mu.Unlock()
	f.publish(fact)
	if drained {
		f.publishDrain(id, false)
	}
}

// endChange cancels an addition or a removal, unless a later one has come. The end of a removal also clears a drain.
func (f *factStore) endChange(change member.Fact) {
	id := change.Subject
	f.mu.Lock()
	if f.fleet[id] != change {
		f.mu.Unlock()
		return
	}
	ended := member.Fact{Kind: member.Fleet, Subject: id, Version: change.Version + 1, Origin: f.cfg.Node, Value: 1}
	f.fleet[id] = ended
	isDrained := f.drained[id].Value != 0
	f.mu.Unlock()
	f.publish(ended)
	if isDrained && change.Value == 0 {
		f.publishDrain(id, false)
	}
	state.Wake(f.fleetChanged)
}

// changes are what operators have added and removed, by backend.
func (f *factStore) changes() map[string]member.Fact {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.fleet)
}

// removed reports whether an operator's last change to a backend was its removal.
func (f *factStore) removed(id string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	fact, known := f.fleet[id]
	return known && fact.Value == 0
}

// sendAll sends a peer all known facts.
func (f *factStore) sendAll(p *Peer) {
	var b []byte
	for _, fact := range f.members.Facts() {
		one, err := member.AppendFact(nil, &fact)
		if err != nil {
			continue // it would not be understood either
		}
		if b = wire.AppendBytes(b, one); len(b) >= pageBytes {
			p.Send(link.Deltas, wire.Facts, b)
			b = nil
		}
	}
	if len(b) > 0 {
		p.Send(link.Deltas, wire.Facts, b)
	}
}

// handleFacts merges a peer's facts, and returns how many were malformed.
func (f *factStore) handleFacts(r *wire.Reader) (unread int) {
	var list []member.Fact
	for r.Rest() > 0 {
		fact, err := member.ParseFact(r.Bytes())
		switch {
		case r.Bad(): // the caller counts the frame
		case err != nil:
			unread++
		default:
			list = append(list, fact)
		}
	}
	if len(list) > 0 {
		f.members.Learn(list)
	}
	return unread
}

// drains are the backends that operators have drained or undrained somewhere.
func (f *factStore) drains() map[string]member.Fact {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.drained)
}
