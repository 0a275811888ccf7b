package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/ratelog"

	"github.com/hashicorp/memberlist"
)

// Members is this node's membership.
type Members struct {
	config   Config
	meta     []byte // config.Meta encoded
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

	leaving atomic.Bool
	left    chan struct{} // closed when the departure is sent

	// mu is a leaf: nothing else is called with it held.
	mu        sync.Mutex
	known     memberList
	table     Table
	learned   map[factKey]struct{} // came by Learn, not yet delivered
	conflicts nameConflicts
	refusals  refusalLog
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
	if m.meta, err = c.Meta.encode(); err != nil {
		return nil, err
	}
	if m.keys, err = newKeys(c.Keys); err != nil {
		return nil, fmt.Errorf("gossip keys: %w", err)
	}
	joins, _ := c.joins()
	m.joiner = &joiner{m: m, joins: joins}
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

func hostOf(addr string) string {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return host
}
