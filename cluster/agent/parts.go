package agent

import (
	"kvca/cluster/wire"
	"kvca/state/kvindex"
)

// partBytes is the target size of a part.
const partBytes = 16 << 10

// offer returns the current offer, and whether it still has to be sent.
func (m *Replica) offer() (o wire.SourceOffer, due bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	due, m.offered = !m.offered, true
	return wire.SourceOffer{ID: m.id, Live: m.live, Problem: m.problem}, due
}

// startStream starts a stream by queueing all blocks.
func (m *Replica) startStream(epoch uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endStream()
	m.streaming = true
	m.part = wire.Part{ID: m.id, Epoch: epoch, Begin: true, Ack: true}
	for b := m.order.first; b != nil; b = b.links[inOrder].next {
		if b.held() != 0 {
			m.queue.push(b)
		}
	}
}

// detach ends the stream.
func (m *Replica) detach() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endStream()
}

// forgetLink ends the stream and makes the offer due again, for a new link.
func (m *Replica) forgetLink() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endStream()
	m.offered = false
}

func (m *Replica) endStream() {
	m.streaming = false
	for b := m.queue.first; b != nil; b = m.queue.first {
		m.queue.remove(b)
	}
	for b := m.order.first; b != nil; {
		after := b.links[inOrder].next
		b.sentTiers, b.resend = 0, false
		b.sentHitEnd = kvindex.EndsAnywhere
		m.forgetIfIdle(b) // and parents, which come before it
		b = after
	}
}

// nextPart returns the header and events of the next part, or false if nothing has changed.
func (m *Replica) nextPart(events []byte) (part wire.Part, out []byte, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.streaming || m.queue.first == nil && !m.part.Begin && !m.part.Reset && m.part.Last {
		return wire.Part{}, events, false
	}
	base := len(events)
	for b := m.queue.first; b != nil && len(events)-base < partBytes; b = m.queue.first {
		events = m.appendBlock(events, b)
	}
	events = m.flush(events)
	m.part.Seq++
	part = m.part
	// Only the first part that empties the queue is marked Last.
	last := m.queue.first == nil
	part.Last = last && !m.part.Last
	m.part.Last = m.part.Last || last
	m.part.Begin, m.part.Reset = false, false
	return part, events, true
}

// appendBlock appends the events for a block and for the ancestors that the node lacks. If the ancestors
// fill the part, the block stays queued.
func (m *Replica) appendBlock(events []byte, b *block) []byte {
	base := len(events)
	if add := b.held() &^ b.sentTiers; add != 0 || b.resend {
		m.path = m.path[:0]
		for up := b.parent; up != nil && (up.sentTiers == 0 || up.resend); up = up.parent {
			m.path = append(m.path, up)
		}
		for i := len(m.path) - 1; i >= 0; i-- {
			if len(events)-base >= partBytes {
				return events
			}
			up := m.path[i]
			events = m.appendRetraction(events, up)
			events = m.appendStored(events, up, anyTier(up.held()))
		}
		events = m.appendRetraction(events, b)
		for t := range kvindex.Tier(kvindex.Tiers) {
			if b.held()&^b.sentTiers&(1<<t) != 0 {
				events = m.appendStored(events, b, t)
			}
		}
	}
	m.queue.remove(b)
	for t := range kvindex.Tier(kvindex.Tiers) {
		if b.sentTiers&^b.held()&(1<<t) != 0 {
			events = m.appendRemoved(events, b, t)
		}
	}
	events = m.appendHitEnd(events, b)
	m.forgetIfIdle(b)
	return events
}

// appendHitEnd appends whether a block is a checkpoint, if the node has the block and does not know that.
func (m *Replica) appendHitEnd(events []byte, b *block) []byte {
	if b.sentTiers == 0 || b.hitEnd == b.sentHitEnd {
		return events
	}
	b.sentHitEnd = b.hitEnd
	return wire.AppendEvent(m.flush(events), &wire.Event{HitEnd: b.hitEnd, Stored: kvindex.Stored{Parent: b.hash, HasParent: true}})
}

// appendRetraction removes a block that the node knows only by hash, so that it can be sent with its tokens.
func (m *Replica) appendRetraction(events []byte, b *block) []byte {
	if !b.resend {
		return events
	}
	b.resend = false
	for t := range kvindex.Tier(kvindex.Tiers) {
		if b.sentTiers&(1<<t) != 0 {
			events = m.appendRemoved(events, b, t)
		}
	}
	return events
}

// anyTier returns the fastest of the tiers, or GPU for a ghost.
func anyTier(tiers uint8) kvindex.Tier {
	for t := range kvindex.Tier(kvindex.Tiers) {
		if tiers&(1<<t) != 0 {
			return t
		}
	}
	return kvindex.GPU
}

// appendStored appends that a block is in a tier. If the node's view still differs, as for a ghost, the
// block is queued again.
func (m *Replica) appendStored(events []byte, b *block, t kvindex.Tier) []byte {
	s := &m.run.Stored
	if m.run.Removed || !m.continues(b, t) {
		events = m.flush(events)
		m.run.Removed = false
		*s = kvindex.Stored{Hashes: s.Hashes, Tokens: s.Tokens, Tier: t, LoRA: b.lora, Salt: b.salt}
		if b.parent != nil {
			s.HasParent, s.Parent = true, b.parent.hash
		}
		s.BlockSize = int(b.size)
		if b.extras {
			s.Extras = make([]uint64, 0, 8)
		}
	}
	s.Hashes = append(s.Hashes, b.hash)
	s.Tokens = append(s.Tokens, b.tokens...)
	if b.extras {
		s.Extras = append(s.Extras, b.extra)
	}
	if b.sentTiers |= 1 << t; b.sentTiers != b.held() || b.hitEnd != b.sentHitEnd {
		m.queue.push(b)
	}
	return events
}

// continues reports whether a block can extend the event being built.
func (m *Replica) continues(b *block, t kvindex.Tier) bool {
	s := &m.run.Stored
	n := len(s.Hashes)
	if b.tokens == nil { // hash-only blocks have no order
		return n > 0 && n < maxRun && s.Tier == t && s.BlockSize == int(b.size) && len(s.Tokens) == 0
	}
	return n > 0 && b.parent != nil && b.parent.hash == s.Hashes[n-1] && s.Tier == t && s.BlockSize == int(b.size) &&
		s.LoRA == b.lora && (s.Extras != nil) == b.extras && len(s.Tokens) > 0 &&
		n < maxRun && len(s.Tokens) < runTokens
}

// maxRun is how many blocks one event has at most, and runTokens after how many
// tokens it takes no more.
const (
	maxRun    = 512
	runTokens = 4096
)

func (m *Replica) appendRemoved(events []byte, b *block, t kvindex.Tier) []byte {
	s := &m.run.Stored
	if !m.run.Removed || s.Tier != t || len(s.Hashes) >= maxRun {
		events = m.flush(events)
		m.run.Removed = true
		*s = kvindex.Stored{Hashes: s.Hashes, Tokens: s.Tokens, Tier: t}
	}
	s.Hashes = append(s.Hashes, b.hash)
	b.sentTiers &^= 1 << t
	if b.sentTiers == 0 {
		b.sentHitEnd = kvindex.EndsAnywhere // the node drops a checkpoint with its block
	}
	return events
}

// flush appends the event being built.
func (m *Replica) flush(events []byte) []byte {
	s := &m.run.Stored
	if len(s.Hashes) > 0 {
		events = wire.AppendEvent(events, &m.run)
	}
	s.Hashes, s.Tokens = s.Hashes[:0], s.Tokens[:0]
	return events
}
