package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"kvca/internal/ratelog"
	"kvca/state"
)

// Members is this node's membership.
type Members struct {
	config   Config
	self     string // the address others reach
	log      *slog.Logger
	metrics  *metrics
	list     *memberlist.Memberlist
	keys     *keys
	queue    *memberlist.TransmitLimitedQueue
	joiner   *joiner
	logLimit ratelog.Limiter

	inbox    chan []byte   // messages, at most maxInbox
	notes    chan func()   // deferred log lines, at most maxNotes
	wake     chan struct{} // the member list or learned changed
	joinSoon chan struct{} // the joiner has something to do soon
	joined   chan struct{} // closed after the first round

	// The fields below belong to Run's goroutine.
	losses      map[string]pendingLoss // that are not logged yet
	waiting     map[string]bool        // the waiting members at the last OnChange
	activeCount int

	keyPolicy    atomic.Uint32 // a KeyPolicy, in place of that in config.Meta
	gossipedKeys KeyPolicy     // as last gossiped; it belongs to Run's goroutine

	leaving atomic.Bool
	left    chan struct{} // closed when the departure is sent

	// mu is a leaf: nothing else is called with it held.
	mu        sync.Mutex
	known     memberList
	table     Table
	learned   map[factKey]struct{} // came by Learn, not yet delivered
	conflicts nameConflicts
	refusals  refusalLog
	unjoined  unjoined
}

const (
	maxNotes  = 256
	tick      = time.Second     // the interval of housekeep
	leaveWait = 2 * time.Second // for sending the departure when Run ends
)

// New opens the sockets and starts answering. Run must follow, even with a cancelled context,
// because it closes them.
func New(c Config) (*Members, error) {
	c.defaults()
	at, err := c.validate()
	if err != nil {
		return nil, fmt.Errorf("configure membership: %w", err)
	}
	m := &Members{
		config: c, log: c.Logger, logLimit: ratelog.Limiter{Burst: 20},
		inbox: make(chan []byte, maxInbox), notes: make(chan func(), maxNotes),
		wake: make(chan struct{}, 1), joinSoon: make(chan struct{}, 1),
		joined: make(chan struct{}), left: make(chan struct{}),
		learned: map[factKey]struct{}{}, losses: map[string]pendingLoss{},
		refusals: refusalLog{joins: map[string]reason{}, latest: map[reason]refusedCall{}},
	}
	m.known.maxActive = c.MaxMembers
	m.queue = &memberlist.TransmitLimitedQueue{RetransmitMult: retransmitFactMult, NumNodes: m.liveCount}
	m.gossipedKeys = c.Meta.Keys
	m.keyPolicy.Store(uint32(c.Meta.Keys))
	if m.keys, err = newKeys(c.Keys); err != nil {
		return nil, fmt.Errorf("gossip keys: %w", err)
	}
	joins, _ := c.joins()
	m.joiner = &joiner{m: m}
	m.joiner.joins.Store(&joins)
	for _, t := range joins {
		m.unjoined.unreached = append(m.unjoined.unreached, t.String())
	}
	m.metrics = newMetrics(c.Registerer, m)
	if err := m.open(at); err != nil {
		return nil, err
	}
	return m, nil
}

// Run joins the cluster and delivers events until ctx ends. Then it leaves, unless Leave was
// called, and closes the sockets. Call it once.
func (m *Members) Run(ctx context.Context) {
	joining, stop := context.WithCancel(ctx)
	var wait sync.WaitGroup
	wait.Go(func() { m.joiner.run(joining) })
	m.deliverLoop(ctx)
	stop()
	_ = m.Leave(leaveWait)
	if err := m.list.Shutdown(); err != nil {
		m.log.Warn("close gossip", "error", err)
	}
	wait.Wait() // closing the streams has cut short what the joiner waited for
	m.flushNotes()
}

// deliverLoop calls OnChange and OnFact until ctx ends.
func (m *Members) deliverLoop(ctx context.Context) {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case b := <-m.inbox:
			m.receiveMessage(b)
		case note := <-m.notes:
			note()
		case <-m.wake:
			m.gossipKeyPolicy()
			m.deliverChanges()
		case <-ticker.C:
			m.housekeep()
		}
	}
}

func (m *Members) deliverChanges() {
	m.mu.Lock()
	changed := m.known.changed
	m.known.changed = false
	live := m.known.list(alive)
	m.mu.Unlock()
	if changed {
		m.config.OnChange(m.activeMembers(live))
	}
	for _, f := range m.takeLearned() {
		m.deliverFact(f)
	}
}

// SetKeyPolicy changes this node's Meta.Keys for all members. It does not wait.
func (m *Members) SetKeyPolicy(p KeyPolicy) {
	if m.keyPolicy.Swap(uint32(p)) != uint32(p) {
		state.Wake(m.wake)
	}
}

func (m *Members) gossipKeyPolicy() {
	if p := KeyPolicy(m.keyPolicy.Load()); p != m.gossipedKeys {
		m.gossipedKeys = p
		_ = m.list.UpdateNode(time.Millisecond) // its only error is that the queued message has not been sent yet
	}
}

// encodeMeta returns what others learn of this node.
func (m *Members) encodeMeta() []byte {
	meta := m.config.Meta
	meta.Keys = KeyPolicy(m.keyPolicy.Load())
	encoded, _ := meta.encode() // New has checked it
	return encoded
}

// housekeep rotates keys, expires old members and logs lost ones.
func (m *Members) housekeep() {
	m.logLosses(func(_ string, e pendingLoss) bool { return time.Since(e.at) >= tick/2 })
	m.mu.Lock()
	m.known.expire(time.Now())
	m.mu.Unlock()
	changed, err := m.keys.rotate()
	if err != nil && m.logLimit.Allow("rotate: "+err.Error(), time.Now()) {
		m.log.Error("gossip keys not changed", "error", err)
	}
	if changed {
		m.metrics.rotations.Inc()
		m.log.Info("gossip keys changed", "keys", len(m.keys.held))
	}
}

func (m *Members) flushNotes() {
	for {
		select {
		case note := <-m.notes:
			note()
		default:
			m.logLosses(func(string, pendingLoss) bool { return true })
			return
		}
	}
}

// Leave announces this node's departure, and waits up to timeout for it to be sent. The node keeps
// answering until Run ends.
func (m *Members) Leave(timeout time.Duration) error {
	if !m.leaving.CompareAndSwap(false, true) {
		select {
		case <-m.left:
			return nil
		case <-time.After(timeout):
			return errors.New("leave: the departure has not been sent yet")
		}
	}
	defer close(m.left)
	m.Publish(m.departureFact())
	if err := m.list.Leave(timeout); err != nil {
		return fmt.Errorf("leave: %w", err)
	}
	return nil
}

// Members are all known nodes, this one included, by name.
func (m *Members) Members() []Member {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.known.list(everyone)
}

// Joined is closed when the first round of join attempts is over, whatever came of it.
func (m *Members) Joined() <-chan struct{} { return m.joined }

// Address returns where others reach this node's gossip, "ip:port".
func (m *Members) Address() string { return m.self }

func (m *Members) liveCount() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.known.live
}

// countWaiting returns how many live members have no place.
func (m *Members) countWaiting() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.known.waiting())
}

func (m *Members) count(s State) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.known.count(s)
}

// liveAddresses returns the addresses of live members, including this node.
func (m *Members) liveAddresses() []string {
	live := []string{m.self}
	for _, c := range m.callees(alive) {
		live = append(live, c.Addr)
	}
	return live
}

// callees returns the other members for which keep is true.
func (m *Members) callees(keep func(*Member) bool) (list []memberlist.Address) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, o := range m.known.list(keep) {
		if o.Address != m.self {
			list = append(list, memberlist.Address{Addr: o.Address, Name: o.Name})
		}
	}
	return list
}

// displaced reports whether others hold this node's name for another address.
func (m *Members) displaced() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !m.conflicts.displaced.IsZero() && time.Since(m.conflicts.displaced) < displacedFor
}

// isSilent reports whether a member is gone from an address, and nothing has come from there since.
// The transport drops packets for such a member, to which memberlist would go on gossiping.
func (m *Members) isSilent(a memberlist.Address) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	s, found := m.known.silent[a.Addr]
	return found && s.name == a.Name
}

// noteLosses takes another node's member list, and marks those as silent that are not alive there
// and unknown here. That node may still ask this one to ping them.
func (m *Members) noteLosses(theirs []*memberlist.Node) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range theirs {
		if n.State != memberlist.StateAlive && m.known.members[n.Name] == nil {
			m.known.markSilent(n.Name, address(n), time.Now())
		}
	}
}

// onPacket notes that a node at this address knows this one.
func (m *Members) onPacket(from string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.known.silent, from)
}

func hostOf(addr string) string {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return host
}

// SendUpdate sends u by UDP to a member whose Meta has Updates. It fails if u exceeds a packet or
// the socket refuses it.
func (m *Members) SendUpdate(to *Member, u *Update) error {
	b := u.encode()
	if len(b) > maxFact {
		return fmt.Errorf("send an update to %s: it has %d bytes, at most %d fit", to.Name, len(b), maxFact)
	}
	if err := m.list.SendToAddress(memberlist.Address{Addr: to.Address, Name: to.Name}, b); err != nil {
		return fmt.Errorf("send an update to %s: %w", to.Name, err)
	}
	return nil
}

// receiveMessage handles a fact or an update. A node that has not asked for updates ignores them.
func (m *Members) receiveMessage(b []byte) {
	if !isUpdate(b) {
		m.receiveFact(b)
		return
	}
	u, err := parseUpdate(b)
	if err != nil {
		m.metrics.dropped.WithLabelValues(dropMalformed).Inc()
	} else if m.config.Meta.Updates && m.config.OnUpdate != nil {
		m.config.OnUpdate(u)
	}
}

// open binds the sockets and creates memberlist on them.
func (m *Members) open(at addresses) error {
	logger := newGossipLog(m.log, m.handleLogEvent)
	inner := m.config.Transport
	if inner == nil {
		t, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{at.bind.Addr().String()}, BindPort: int(at.bind.Port()), Logger: logger,
		})
		if err != nil {
			return fmt.Errorf("open gossip at %s: %w", at.bind, err)
		}
		inner = t
	}
	settings := m.settings()
	settings.Logger = logger
	if at.advertise.IsValid() {
		settings.AdvertiseAddr = at.advertise.Addr().String()
		settings.AdvertisePort = int(at.advertise.Port())
		if t, ok := inner.(*memberlist.NetTransport); ok && settings.AdvertisePort == 0 {
			settings.AdvertisePort = t.GetAutoBindPort()
		}
	}
	ip, port, err := inner.FinalAdvertiseAddr(settings.AdvertiseAddr, settings.AdvertisePort)
	if err != nil {
		return errors.Join(fmt.Errorf("advertised gossip address: %w", err), inner.Shutdown())
	}
	m.self = net.JoinHostPort(ip.String(), strconv.Itoa(port))
	g := newLabelTransport(inner, m.config.Cluster, m.keys != nil, m)
	settings.Transport = identityTransport{g, m}
	if m.list, err = memberlist.Create(settings); err != nil {
		return errors.Join(fmt.Errorf("start gossip: %w", err), g.Shutdown())
	}
	return nil
}

// These scale how often a message is gossiped. memberlist's default misses about one delivery in a
// hundred, which state exchanges repair. Facts are few, small and repaired only over links, so they
// are sent more often and miss one in a hundred thousand.
const (
	retransmitMult     = 4
	retransmitFactMult = 10
)

// streamTimeout bounds each step of an exchange of member lists.
const streamTimeout = 2 * time.Second

// settings are memberlist's: a crash is known in two to four seconds, and a name can
// move to another address five seconds after that.
func (m *Members) settings() *memberlist.Config {
	h := hooks{m}
	s := memberlist.DefaultLANConfig()
	s.Name = m.config.Name
	s.Label, s.SkipInboundLabelCheck = m.config.Cluster, true // labelTransport checks
	s.EnableCompression = false                               // packets are filled before they are compressed
	s.ProbeInterval, s.ProbeTimeout = 500*time.Millisecond, 200*time.Millisecond
	s.SuspicionMult = 3
	s.SuspicionMaxTimeoutMult = 2 // with few nodes there may be none to confirm
	s.AwarenessMaxMultiplier = 4
	s.RetransmitMult = retransmitMult
	s.DeadNodeReclaimTime = 5 * time.Second
	s.PushPullInterval = 15 * time.Second
	s.TCPTimeout = streamTimeout
	s.Delegate, s.Events, s.Alive, s.Merge, s.Conflict, s.Ping = h, h, h, h, h, h
	if m.keys != nil {
		s.Keyring = m.keys.ring
	}
	return s
}
