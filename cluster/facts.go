package cluster

import (
	"sync"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/cluster/wire"
	"kvca/state/ring"
)

// factStore passes on facts: rare, versioned entries of which the latest wins on all nodes. They
// are gossiped, and also sent over links, since gossip loses some. It keeps the backends'
// generations, and services keep the other kinds.
type factStore struct {
	*shared
	blocks *blockSync

	mu          sync.Mutex
	generations map[string]uint64 // generation by backend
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

// apply applies a new fact, on the membership's goroutine.
func (f *factStore) apply(fact member.Fact) {
	for _, s := range f.services {
		notify(s.Fact, fact)
	}
	if fact.Kind != member.Generation {
		return
	}
	f.mu.Lock()
	f.generations[fact.Subject] = max(f.generations[fact.Subject], fact.Value)
	f.mu.Unlock()
	if e := f.backends.withKey(ring.Key(fact.Subject)); e != nil {
		f.blocks.adoptGeneration(e, fact.Value)
	}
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
