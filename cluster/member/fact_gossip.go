package member

import (
	"cmp"
	"time"

	"kvca/state"

	"github.com/hashicorp/memberlist"
)

const (
	maxInbox = 1024 // messages that wait to be merged
	maxQueue = 4096 // facts that wait to be gossiped
)

// broadcast is one fact in memberlist's queue; a newer one of its name replaces it.
type broadcast struct {
	name string
	body []byte
}

var _ memberlist.NamedBroadcast = broadcast{}

func (b broadcast) Name() string                          { return b.name }
func (b broadcast) Message() []byte                       { return b.body }
func (b broadcast) Finished()                             {}
func (b broadcast) Invalidates(memberlist.Broadcast) bool { return false } // names decide

// Publish stores f, without calling OnFact, and gossips it, unless a known fact supersedes it. An
// empty Origin means this node.
func (m *Members) Publish(f Fact) {
	f.Origin = cmp.Or(f.Origin, m.config.Name)
	if m.merge(f) {
		m.gossipFact(f)
	}
}

// Facts are all facts known, for a full sync over the link.
func (m *Members) Facts() []Fact {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.table.All()
}

// Learn merges facts that came over a link. New ones go to OnFact, but not to gossip, because every
// pair of nodes syncs them.
func (m *Members) Learn(facts []Fact) {
	for _, f := range facts {
		if m.merge(f) {
			m.mu.Lock()
			m.learned[factKey{f.Kind, f.Subject}] = struct{}{}
			m.mu.Unlock()
		}
	}
	state.Wake(m.wake)
}

// merge takes a valid f into the table and reports whether that changed it.
func (m *Members) merge(f Fact) bool {
	if f.validate() != nil {
		m.metrics.dropped.WithLabelValues(dropMalformed).Inc()
		return false
	}
	m.mu.Lock()
	verdict := m.table.Merge(f)
	departed := verdict == Changed && f.Kind == departure && m.known.markLeft(f.Subject, f.Value)
	m.mu.Unlock()
	if departed {
		m.logLater(func() {
			delete(m.losses, f.Subject)
			m.log.Info("member left", "node", f.Subject, "boot", f.Value)
		})
	}
	if verdict == Full {
		m.metrics.dropped.WithLabelValues(dropTable).Inc()
	}
	return verdict == Changed
}

// gossipFact queues f for gossip.
func (m *Members) gossipFact(f Fact) {
	body, err := AppendFact(nil, &f)
	if err != nil {
		return // callers have validated f
	}
	if m.queue.NumQueued() >= maxQueue {
		m.queue.Prune(maxQueue - 1)
		m.metrics.dropped.WithLabelValues(dropQueue).Inc()
	}
	m.queue.QueueBroadcast(broadcast{string(rune(f.Kind)) + f.Subject, body})
	m.metrics.sent.Inc()
}

// receiveFact merges a gossiped fact and forwards it if it is new, which memberlist does not do.
func (m *Members) receiveFact(b []byte) {
	f, err := ParseFact(b)
	if err != nil {
		m.metrics.dropped.WithLabelValues(dropMalformed).Inc()
		return
	}
	m.metrics.received.Inc()
	if m.merge(f) {
		m.gossipFact(f)
		m.deliverFact(f)
	}
}

func (m *Members) deliverFact(f Fact) {
	if f.Kind != departure {
		m.config.OnFact(f)
	}
}

// takeLearned gives the facts that Learn brought since the last call, as they are now.
func (m *Members) takeLearned() []Fact {
	m.mu.Lock()
	defer m.mu.Unlock()
	news := make([]Fact, 0, len(m.learned))
	for key := range m.learned {
		f, _ := m.table.Get(key.kind, key.subject)
		news = append(news, f)
	}
	clear(m.learned)
	return news
}

// departureFact returns the fact that this node leaves. Its version is the time, so that it wins
// over an earlier boot's.
func (m *Members) departureFact() Fact {
	return Fact{
		Kind: departure, Subject: m.config.Name, Origin: m.config.Name,
		Version: uint64(time.Now().UnixNano()), Value: m.config.Meta.Boot,
	}
}
