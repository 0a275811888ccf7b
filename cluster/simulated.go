package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
)

// Environment is the network and the clock of a SimNode.
type Environment interface {
	// Send takes ownership of a frame for a connected peer. It returns false to refuse it, as a
	// full lane does.
	Send(to string, lane link.Lane, kind byte, body []byte) bool
	// Wait lets time pass until signal has an element, which it takes, or limit is
	// over (false). Meanwhile the node's other methods may be called.
	Wait(signal <-chan struct{}, limit time.Duration) bool
	// RTT returns the round-trip time to a peer.
	RTT(peer string) time.Duration
	// CloseLink reports that the node closes a link. The caller then calls Disconnect at both ends.
	CloseLink(peer string)
}

// SimNode is a node without goroutines, clock, sockets or gossip: its caller drives every step. All
// other code is the same as in a real node, so many can be simulated fast and deterministically.
//
// Only one goroutine at a time may be inside a SimNode. Loads.Reserve and AnswerDigest block in
// Environment.Wait.
type SimNode struct {
	*Cluster
	env         Environment
	linksByPeer map[string]*simLink
	joined      chan struct{}
	live        []member.Member
	table       member.Table // of facts
	ticks       uint64
	// due is the time of the next flush, or 0.
	due       time.Duration
	flushedAt time.Duration

	run          wire.Run // scratch
	theirs, ours blockmap.Digest
}

// NewSimNode returns a simulated node. It ignores the sockets and keys of cfg; add backends
// with Open.
func NewSimNode(cfg Config, env Environment) (*SimNode, error) {
	if err := cfg.validateCore(); err != nil {
		return nil, err
	}
	s := &SimNode{
		env: env, linksByPeer: make(map[string]*simLink), joined: make(chan struct{}),
	}
	close(s.joined)
	s.Cluster = newCluster(cfg)
	s.readiness.synced.Store(true) // no roster tells its peers otherwise
	s.members, s.links, s.waiter = simMembership{s}, simLinks{}, simWaiter{env}
	return s, nil
}

// Hello returns what this node says of itself to a new link.
func (s *SimNode) Hello() link.Hello { return s.hello() }

// SetMembers sets the other live members.
func (s *SimNode) SetMembers(peers []link.Hello) {
	s.live = s.live[:0]
	for _, h := range peers {
		s.live = append(s.live, member.Member{
			Name: h.Node, State: member.Alive,
			Meta: member.Meta{Boot: h.Boot, Cluster: h.Cluster, BlockSize: h.BlockSize, KeyCheck: h.KeyCheck, MinProtocol: minProtocol, MaxProtocol: maxProtocol},
		})
	}
	s.manager.membersChanged(slices.Clone(s.live))
}

// Connect begins a link to a peer.
func (s *SimNode) Connect(peer link.Hello) {
	l := &simLink{s: s, hello: peer, lastSeen: s.cfg.Now()}
	s.linksByPeer[peer.Node] = l
	s.manager.linkUp(l)
}

// Disconnect ends the link to a peer, if there is one.
func (s *SimNode) Disconnect(peer string) {
	if l := s.linksByPeer[peer]; l != nil {
		delete(s.linksByPeer, peer)
		s.manager.linkDown(l)
	}
}

// Heartbeat renews a peer's lease, as a ping does.
func (s *SimNode) Heartbeat(from string) {
	if l := s.linksByPeer[from]; l != nil {
		l.lastSeen = s.cfg.Now()
	}
}

// Deliver passes in a peer's frame. If it returns true, the frame was a digest and needs one call
// of AnswerDigest.
func (s *SimNode) Deliver(from string, kind byte, body []byte) (question bool) {
	l := s.linksByPeer[from]
	if l == nil {
		return false
	}
	l.lastSeen = s.cfg.Now()
	s.frames.handleFrame(l, kind, body)
	p := s.peers.get(from)
	if p == nil {
		return false
	}
	p.inbox.drain(func(m queuedFrame) { s.frames.applyQueued(p, m, &s.run) })
	for _, m := range p.mailboxes {
		m.drain(m.apply)
	}
	return kind == wire.Digest
}

// AnswerDigest answers the next digest of a peer. It waits while pages are in flight,
// and must not be called again for any peer of this node meanwhile.
func (s *SimNode) AnswerDigest(ctx context.Context, to string) {
	p := s.peers.get(to)
	if p == nil {
		return
	}
	if m, ok := p.digests.pop(); ok {
		s.blocks.answerDigest(ctx, p, m.body, &s.theirs, &s.ours)
		p.digests.pop() // marks the digest as applied
	}
}

// Tick runs the periodic work. Call it every TickInterval.
func (s *SimNode) Tick() {
	s.ticks++
	s.tick(s.ticks, s.cfg.Now())
}

// SkipTicks records that the ticks of the given duration were skipped, since nothing happened. The
// next routine comparison is postponed by that duration.
func (s *SimNode) SkipTicks(d time.Duration) { s.blocks.repairDue += d }

// FlushDue returns when to call Flush, or false if nothing is pending. Call it after anything that
// may cause updates.
func (s *SimNode) FlushDue() (at time.Duration, ok bool) {
	now := s.cfg.Now()
	select {
	case <-s.flushDue:
		if s.due == 0 {
			s.due = now + s.untilFlush(s.flushedAt)
		}
	default:
	}
	select {
	case <-s.blocks.outbox.full:
		s.due = now
	default:
	}
	return s.due, s.due != 0
}

// Flush sends the pending updates.
func (s *SimNode) Flush() {
	s.due, s.flushedAt = 0, s.cfg.Now()
	s.flush()
}

// Synced reports whether the initial sync is complete.
func (s *SimNode) Synced() bool { return s.readiness.isSynced() }

// Degraded returns how many reservations were decided without the owner.
func (s *SimNode) Degraded() int { return int(s.loads.count.degraded.Load()) }

// simLink is a link whose frames the caller carries.
type simLink struct {
	s        *SimNode
	hello    link.Hello
	lastSeen time.Duration
}

func (l *simLink) Name() string           { return l.hello.Node }
func (l *simLink) Boot() uint64           { return l.hello.Boot }
func (l *simLink) Hello() link.Hello      { return l.hello }
func (l *simLink) Queued(link.Lane) int   { return 0 }
func (l *simLink) Hold()                  {}
func (l *simLink) Flush()                 {}
func (l *simLink) Ping()                  {}
func (l *simLink) Lag() time.Duration     { return 0 }
func (l *simLink) RTT() time.Duration     { return l.s.env.RTT(l.hello.Node) }
func (l *simLink) Silence() time.Duration { return l.s.cfg.Now() - l.lastSeen }
func (l *simLink) Close(error)            { l.s.env.CloseLink(l.hello.Node) }

func (l *simLink) Send(lane link.Lane, kind byte, parts ...[]byte) bool {
	if l.s.linksByPeer[l.hello.Node] != l {
		return false
	}
	return l.s.env.Send(l.hello.Node, lane, kind, slices.Concat(parts...))
}

// simLinks does nothing, since the caller connects nodes.
type simLinks struct{}

func (simLinks) Run(context.Context)    {}
func (simLinks) SetPeers([]link.Target) {}

type simWaiter struct{ env Environment }

func (w simWaiter) wait(_ context.Context, signal <-chan struct{}, limit time.Duration) WaitResult {
	if w.env.Wait(signal, limit) {
		return Signalled
	}
	return TimedOut
}

// simMembership returns the members that the caller set. Facts travel over the links only.
type simMembership struct{ s *SimNode }

var errSimulated = errors.New("a simulated node has no membership")

func (m simMembership) Run(context.Context)         {}
func (m simMembership) Leave(time.Duration) error   { return errSimulated }
func (m simMembership) Members() []member.Member    { return m.s.live }
func (simMembership) Refusals() []state.RefusedNode { return nil }

func (simMembership) JoinFailure() state.JoinFailure { return state.JoinFailure{} }
func (simMembership) UnreachedJoin() string          { return "" }
func (simMembership) SetJoin([]string) error         { return nil }
func (simMembership) SetKeyPolicy(member.KeyPolicy)  {}

func (m simMembership) Joined() <-chan struct{} { return m.s.joined }
func (m simMembership) Address() string         { return m.s.cfg.Node }

func (m simMembership) Publish(f member.Fact) { m.s.table.Merge(f) }
func (m simMembership) Facts() []member.Fact  { return m.s.table.All() }

func (m simMembership) SendUpdate(*member.Member, *member.Update) error { return errSimulated }

func (m simMembership) Learn(facts []member.Fact) {
	for _, f := range facts {
		if m.s.table.Merge(f) == member.Changed {
			m.s.facts.apply(f)
		}
	}
}
