package ledger

import (
	"cmp"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"kvca/state"
)

const (
	modelSlots   = state.BackendNumber(3)
	modelHolders = Holder(3) // peers 1 to 3
)

// The test makes arbitrary calls in any order, for any holders, with IDs that are mixed up between
// holders. Each total always equals the sum of its parts, nothing is negative, and an ID counts at
// most once for its holder. When all leases have expired and this node holds nothing, the ledger is
// empty.
func TestSumsSurviveAnyOrderOfCalls(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := New()
		calls := anyCalls(t, l)
		for range rapid.IntRange(1, 150).Draw(t, "calls") {
			calls[rapid.SampledFrom(callNames(calls)).Draw(t, "call")]()
			check(t, l)
		}
		for h := range modelHolders + 1 {
			l.Drop(h)
		}
		l.Replace(Self, nil, nil)
		for range noteEpochs {
			l.NextEpoch()
		}
		check(t, l)
		for s := range modelSlots {
			for _, role := range []Role{Owner, Learning, Follower} {
				l.SetRole(s, role)
				if got := l.Load(s); got != (Load{}) {
					t.Fatalf("slot %d ends with %+v in role %d", s, got, role)
				}
			}
		}
	})
}

// anyCalls are the ledger's calls with arguments drawn at random.
func anyCalls(t *rapid.T, l *Ledger) map[string]func() {
	id := func() ID { return ID{rapid.Uint64Range(0, 9).Draw(t, "id"), 1} }
	backendNumber := func() state.BackendNumber {
		return state.BackendNumber(rapid.Uint16Range(0, uint16(modelSlots)-1).Draw(t, "slot"))
	}
	holder := func() Holder { return Holder(rapid.Uint8Range(0, uint8(modelHolders)).Draw(t, "holder")) }
	number := rapid.OneOf(rapid.Int64Range(-5, 5000), rapid.Int64())
	load := func() Load { return Load{number.Draw(t, "novel"), number.Draw(t, "active")} }
	held := func() Held {
		return Held{id(), backendNumber(), number.Draw(t, "novel"), rapid.Bool().Draw(t, "prefilled")}
	}
	return map[string]func(){
		"reserve": func() {
			o := order(id()[0], 0, 1, 2)
			o.Candidates[0].Novel = number.Draw(t, "novel")
			l.ReserveFor(holder(), o, rapid.SampledFrom([]float64{0, 3000, math.Inf(1)}).Draw(t, "bound"))
		},
		"adopt":     func() { l.Adopt(holder(), held()) },
		"prefilled": func() { l.PrefilledFor(holder(), id()) },
		"release":   func() { l.ReleaseFor(holder(), id()) },
		"replace": func() {
			set := rapid.SliceOfN(rapid.Custom(func(*rapid.T) Held { return held() }), 0, 4)
			l.Replace(holder(), set.Draw(t, "held"), []ID{id()})
		},
		"report": func() { l.SetPeerLoad(holder(), backendNumber(), load()) },
		"note":   func() { l.Note(backendNumber(), load()) },
		"epoch":  func() { l.NextEpoch() },
		"drop":   func() { l.Drop(holder()) },
		"role":   func() { l.SetRole(backendNumber(), Role(rapid.Uint8Range(0, 2).Draw(t, "role"))) },
		"reset":  func() { l.Reset(backendNumber()) },
		"report changes": func() {
			for _, sub := range l.Changes(nil) {
				if own := l.Own(sub.Backend); sub.Load != own {
					t.Fatalf("slot %d: reported %+v of %+v", sub.Backend, sub.Load, own)
				}
			}
		},
	}
}

func callNames(calls map[string]func()) []string {
	var names []string
	for name := range calls {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// One owner and several holders, each with its own ledger, talk through a channel that loses,
// duplicates and reorders messages. In the end each holder reports its full set once, and the
// owner's ledger must be the union of the holders'.
func TestOwnerEndsWithTheUnionOfItsHoldersSets(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newFleet(t)
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			c.step()
			check(t, c.owner)
		}
		for len(c.channel) > 0 && rapid.IntRange(0, 9).Draw(t, "more arrives") > 0 {
			c.deliver()
		}
		c.channel = nil
		for _, p := range c.peers {
			p.settle()
		}
		c.compare()
		for _, p := range c.peers {
			p.finish()
		}
		c.compare()
		for s := range modelSlots {
			if got := c.owner.Load(s); got != (Load{}) {
				t.Fatalf("slot %d ends with %+v", s, got)
			}
		}
	})
}

// fleet is an owner, its peers, and the messages between them.
type fleet struct {
	t       *rapid.T
	owner   *Ledger
	peers   []*peer
	channel []func()
	nextID  uint64
}

// peer is a node that routes: its own ledger is the truth about what it holds.
type peer struct {
	*fleet
	h       Holder
	ledger  *Ledger
	ids     []ID // every ID that it has used
	pending []ID // asked for, not yet answered
}

func newFleet(t *rapid.T) *fleet {
	c := &fleet{t: t, owner: New()}
	for h := Holder(1); h <= modelHolders; h++ {
		p := &peer{fleet: c, h: h, ledger: New()}
		for s := range modelSlots {
			p.ledger.SetRole(s, Follower)
		}
		c.peers = append(c.peers, p)
	}
	return c
}

func (c *fleet) step() {
	p := rapid.SampledFrom(c.peers).Draw(c.t, "peer")
	switch kind := rapid.IntRange(0, 19).Draw(c.t, "step"); {
	case kind < 4:
		p.ask()
	case kind < 10 && len(c.channel) > 0:
		c.deliver()
	case kind < 11 && len(p.pending) > 0:
		p.decideAlone(p.pending[0])
	case kind < 13:
		p.prefilled(p.anyID())
	case kind < 16:
		p.release(p.anyID())
	case kind < 18:
		p.reportAll()
	case kind < 19:
		p.reportChanges()
	default:
		c.owner.Drop(p.h)
	}
}

// send puts zero, one or two copies of a message into the channel.
func (c *fleet) send(message func()) {
	for range rapid.SampledFrom([]int{1, 1, 1, 0, 2}).Draw(c.t, "copies") {
		c.channel = append(c.channel, message)
	}
}

// deliver delivers a random message.
func (c *fleet) deliver() {
	i := rapid.IntRange(0, len(c.channel)-1).Draw(c.t, "message")
	message := c.channel[i]
	c.channel = slices.Delete(c.channel, i, i+1)
	message()
}

func (p *peer) anyID() ID {
	if len(p.ids) == 0 {
		return ID{0, uint64(p.h)}
	}
	return rapid.SampledFrom(p.ids).Draw(p.t, "id")
}

func (p *peer) newOrder(id ID) *Order {
	o := order(id[0], 0, 1, 2)
	o.ID = id
	return o
}

// ask sends a reservation to the owner, whose answer may come late or never.
func (p *peer) ask() {
	p.nextID++
	id := ID{p.nextID, uint64(p.h)}
	p.ids, p.pending = append(p.ids, id), append(p.pending, id)
	bound := rapid.SampledFrom([]float64{600, math.Inf(1)}).Draw(p.t, "bound")
	p.send(func() {
		o := p.newOrder(id)
		g, ok := p.owner.ReserveFor(p.h, o, bound)
		if !ok {
			return
		}
		s := o.Candidates[g.Index].Backend
		others := p.owner.Others(p.h, s)
		p.send(func() { p.answered(id, s, others) })
	})
}

// answered applies a grant, if the peer is still waiting for it.
func (p *peer) answered(id ID, s state.BackendNumber, others Load) {
	if !p.stopWaiting(id) {
		return
	}
	p.ledger.Note(s, others)
	if !p.ledger.Adopt(Self, Held{ID: id, Backend: s, Novel: 1000}) {
		p.send(func() { p.owner.ReleaseFor(p.h, id) })
	}
}

// decideAlone stops waiting, chooses a backend locally, and reports that choice to the owner.
func (p *peer) decideAlone(id ID) {
	p.stopWaiting(id)
	o := p.newOrder(id)
	g := p.ledger.Reserve(o)
	d := Held{ID: id, Backend: o.Candidates[g.Index].Backend, Novel: 1000}
	p.send(func() { p.owner.Adopt(p.h, d) })
}

func (p *peer) stopWaiting(id ID) bool {
	i := slices.Index(p.pending, id)
	if i >= 0 {
		p.pending = slices.Delete(p.pending, i, i+1)
	}
	return i >= 0
}

func (p *peer) prefilled(id ID) {
	if p.ledger.Prefilled(id) {
		p.send(func() { p.owner.PrefilledFor(p.h, id) })
	}
}

// release may happen while the grant is still in flight, if the client has disconnected.
func (p *peer) release(id ID) {
	p.ledger.Release(id)
	p.send(func() { p.owner.ReleaseFor(p.h, id) })
}

func (p *peer) reportAll() {
	held, pending := p.ledger.Holds(Self, nil, nil), slices.Clone(p.pending)
	p.send(func() { p.owner.Replace(p.h, held, pending) })
}

func (p *peer) reportChanges() {
	p.ledger.NextEpoch()
	subtotals := p.ledger.Changes(nil)
	p.send(func() {
		for _, sub := range subtotals {
			p.owner.SetPeerLoad(p.h, sub.Backend, sub.Load)
		}
	})
}

// settle stops waiting for grants, and reports all holds to the owner without loss.
func (p *peer) settle() {
	p.pending = nil
	p.owner.Replace(p.h, p.ledger.Holds(Self, nil, nil), nil)
	for s := range modelSlots {
		p.owner.SetPeerLoad(p.h, s, p.ledger.Own(s))
	}
}

// finish ends all requests, and every release is lost.
func (p *peer) finish() {
	for _, id := range p.ids {
		p.ledger.Release(id)
	}
	p.settle()
}

// compare checks the owner's ledger against the holders' own ledgers.
func (c *fleet) compare() {
	check(c.t, c.owner)
	for _, p := range c.peers {
		truth, books := sorted(p.ledger.Holds(Self, nil, nil)), sorted(c.owner.Holds(p.h, nil, nil))
		if !slices.Equal(truth, books) {
			c.t.Fatalf("peer %d holds %+v, the owner has %+v", p.h, truth, books)
		}
	}
	for s := range modelSlots {
		var union Load
		for _, p := range c.peers {
			union = union.plus(p.ledger.Own(s))
		}
		for _, role := range []Role{Learning, Follower, Owner} {
			c.owner.SetRole(s, role)
			if got := c.owner.Load(s); got != union {
				c.t.Fatalf("slot %d in role %d: the owner sees %+v, its holders hold %+v", s, role, got, union)
			}
		}
	}
}

func sorted(held []Held) []Held {
	slices.SortFunc(held, func(a, b Held) int { return cmp.Compare(a.ID[0], b.ID[0]) })
	return held
}
