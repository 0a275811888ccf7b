package link

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"kvca/internal/random"
	"kvca/internal/ratelog"
)

// maxUnknownNodes bounds links of nodes that membership does not know: far fewer than
// the nodes that a cluster has room for.
const maxUnknownNodes = 16

// Links are this node's connections with its peers.
type Links struct {
	c        Config
	name     string
	m        *metrics
	logLimit ratelog.Limiter

	wg sync.WaitGroup // all goroutines but Run's own

	mu      sync.Mutex
	ctx     context.Context // Run's; nil before Run
	closed  bool
	targets map[string]*target
	links   map[string]*Peer // the current link of each node
	agents  map[*Peer]bool
}

// target is a node to keep a link with.
type target struct {
	Target
	cancel context.CancelFunc // of the dialler; nil if the other side dials
}

// New checks the configuration; Run starts.
func New(c Config) (*Links, error) {
	c.setDefaults()
	if err := c.validate(); err != nil {
		return nil, err
	}
	return &Links{
		c: c, name: c.Self().Node,
		m: newMetrics(c.Registerer), logLimit: ratelog.Limiter{Every: 10 * time.Minute},
		targets: map[string]*target{}, links: map[string]*Peer{}, agents: map[*Peer]bool{},
	}, nil
}

// Run accepts and dials until ctx ends; it returns when all links are down and
// all goroutines have ended.
func (l *Links) Run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l.mu.Lock()
	l.ctx = ctx
	for _, t := range l.targets {
		l.startDialler(t)
	}
	l.wg.Go(func() { l.accept(ctx) })
	l.mu.Unlock()

	<-ctx.Done()
	l.c.Listener.Close()
	l.mu.Lock()
	l.closed = true
	for _, p := range l.links {
		p.end(endedf(byShutdown, "%s is stopping", l.name))
	}
	for p := range l.agents {
		p.end(endedf(byShutdown, "%s is stopping", l.name))
	}
	l.mu.Unlock()
	l.wg.Wait()
}

// SetPeers sets the nodes to keep links with; the list may include this node. It closes the links
// of nodes that were removed or have restarted. It does not block.
func (l *Links) SetPeers(targets []Target) {
	l.mu.Lock()
	defer l.mu.Unlock()
	next := make(map[string]Target, len(targets))
	for _, t := range targets {
		if t.Name != l.name {
			next[t.Name] = t
		}
	}
	for name, t := range l.targets {
		if next[name] != t.Target {
			l.removeTarget(t)
		}
	}
	for name, t := range next {
		if l.targets[name] == nil {
			l.addTarget(t)
		}
	}
	for _, p := range l.links {
		l.confirm(p)
	}
	for name := range l.m.peers {
		l.dropMetrics(name)
	}
}

func (l *Links) addTarget(to Target) {
	t := &target{Target: to}
	l.targets[to.Name] = t
	l.m.peer(to.Name) // so that a link which never comes up has a series
	l.startDialler(t)
}

func (l *Links) removeTarget(t *target) {
	delete(l.targets, t.Name)
	if t.cancel != nil {
		t.cancel()
	}
}

// startDialler starts dialling where this is the side that does. The caller holds mu.
func (l *Links) startDialler(t *target) {
	if l.ctx == nil || l.closed || l.name > t.Name {
		return
	}
	ctx, cancel := context.WithCancel(l.ctx)
	t.cancel = cancel
	l.wg.Go(func() {
		defer cancel()
		l.dial(ctx, t.Target)
	})
}

// confirm compares a link with what membership says. The caller holds mu.
func (l *Links) confirm(p *Peer) {
	t := l.targets[p.Name()]
	if t != nil && (t.Boot == 0 || t.Boot == p.Boot()) {
		p.confirmed.Store(true)
		return
	}
	if !p.confirmed.Load() {
		return // membership may lag; the link has memberGrace
	}
	if t == nil {
		p.end(endedf(byNotMember, "%q is no longer a member", p.Name()))
		return
	}
	p.end(endedf(byReplaced, "%q has restarted", p.Name()))
}

// checkLink returns the reason to refuse a new link, or nil.
func (l *Links) checkLink(p *Peer) *refusal {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.checkLinkLocked(p)
}

func (l *Links) checkLinkLocked(p *Peer) *refusal {
	if l.closed {
		return &refusal{code: refusedClosing, text: fmt.Sprintf("%s is stopping", l.name)}
	}
	if old := l.links[p.Name()]; old != nil {
		if !l.replaces(p, old) {
			return &refusal{code: refusedDuplicate, text: fmt.Sprintf("%s and %s are linked already", l.name, p.Name())}
		}
		return nil
	}
	if l.targets[p.Name()] == nil && l.countUnknownNodes() >= maxUnknownNodes {
		return &refusal{code: refusedCrowded, text: fmt.Sprintf("%d links from nodes that are not members", maxUnknownNodes)}
	}
	return nil
}

func (l *Links) countUnknownNodes() (n int) {
	for name := range l.links {
		if l.targets[name] == nil {
			n++
		}
	}
	return n
}

// replaces reports whether p supersedes old. Between the same two processes the link dialled by the
// lower name wins, so both sides agree. Otherwise the newer link wins.
func (l *Links) replaces(p, old *Peer) bool {
	proper := func(p *Peer) bool { return p.dialled == (l.name < p.Name()) }
	return p.Boot() != old.Boot() || old.hasEnded() || proper(p) || !proper(old)
}

func (p *Peer) hasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

// registerLink makes p the node's current link, and returns the link that it replaces.
func (l *Links) registerLink(p *Peer) (old *Peer, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r := l.checkLinkLocked(p); r != nil {
		return nil, r
	}
	old = l.links[p.Name()]
	l.links[p.Name()] = p
	p.m = l.m.peer(p.Name())
	l.confirm(p)
	return old, nil
}

func (l *Links) remove(p *Peer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.links[p.Name()] == p {
		delete(l.links, p.Name())
	}
	l.dropMetrics(p.Name())
}

// dropMetrics drops the metrics of a node that is neither linked nor a target. The caller holds mu.
func (l *Links) dropMetrics(name string) {
	if l.links[name] == nil && l.targets[name] == nil {
		l.m.forget(name)
	}
}

// serve runs a link from admission until it is down. The calling goroutine is its
// reader. It says how the link ended, or that it was not admitted.
func (l *Links) serve(p *Peer) error {
	old, err := l.registerLink(p)
	if err != nil {
		p.m = l.m.unregistered
		p.hangUp(ended(byReplaced, err))
		return err
	}
	if old != nil {
		old.end(endedf(byReplaced, "replaced by a newer connection"))
		<-old.down
	}
	defer close(p.down)
	defer l.remove(p)
	if p.hasEnded() { // it was replaced in turn while waiting
		p.hangUp(p.closeErr)
		return p.closeErr
	}
	l.m.connected(p)
	l.logUp(p)
	p.runLoops()
	l.m.closed(p)
	l.logDown(p)
	return p.closeErr
}

// runLoops runs the link's three loops between Up and Down.
func (p *Peer) runLoops() {
	p.in.widen()
	p.in.read = func() { p.lastFrame.Store(p.elapsed()) }
	p.in.read()
	p.lastSent.Store(p.elapsed())
	p.receiver.Up(p)
	var wg sync.WaitGroup
	wg.Go(p.writeLoop)
	wg.Go(p.heartbeatLoop)
	p.end(p.readLoop())
	wg.Wait()
	p.receiver.Down(p, p.closeErr)
}

const (
	// Bounds on connections that have not finished their handshake, in total and for one host.
	// Further ones are closed at once.
	maxPending     = 64
	maxPendingHost = 16
)

// accept takes connections until the listener is closed.
func (l *Links) accept(ctx context.Context) {
	waiting := &pendingHandshakes{hosts: map[string]int{}}
	pause := 5 * time.Millisecond
	for {
		conn, err := l.c.Listener.Accept()
		if ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
			if conn != nil {
				conn.Close()
			}
			return
		}
		if err != nil { // out of file descriptors, most likely
			l.warn("accept", "", "accept peer connection", err)
			sleep(ctx, pause)
			pause = min(2*pause, time.Second)
			continue
		}
		pause = 5 * time.Millisecond
		host := remoteHost(conn)
		if !waiting.enter(host) {
			l.m.failures.WithLabelValues("crowded").Inc()
			l.warn("crowded", host, "peer connection closed before its handshake", errCrowded)
			conn.Close()
			continue
		}
		l.wg.Go(func() { l.serveAccepted(ctx, conn, host, waiting) })
	}
}

var errCrowded = errors.New("too many connections are waiting for their handshake")

// serveAccepted takes one accepted connection through its handshake and serves it.
func (l *Links) serveAccepted(ctx context.Context, conn net.Conn, host string, waiting *pendingHandshakes) {
	p, err := l.handshake(ctx, conn, "")
	waiting.leave(host)
	if err != nil {
		conn.Close()
		if ctx.Err() == nil {
			l.reportFailure(host, err)
		}
		return
	}
	if p.hello.Role == AgentRole {
		l.serveAgent(p)
		return
	}
	l.serve(p) //nolint:errcheck // serve logs it, and the dialler reconnects
}

// reportFailure counts and logs a failed handshake. remote is the target's name or the remote host.
func (l *Links) reportFailure(remote string, err error) {
	var r *refusal
	if !errors.As(err, &r) {
		l.m.failures.WithLabelValues(failureLabel(err)).Inc()
		l.warn("handshake "+failureLabel(err), remote, "peer handshake failed", err)
		return
	}
	by := "us"
	if r.theirs {
		by = "them"
	}
	l.m.refused.WithLabelValues(r.code.String(), by).Inc()
	if !r.code.temporary() {
		l.warn(r.Error(), r.peer, "peer rejected", err, slog.String("by", by), slog.String("reason", r.code.String()))
	}
}

// pendingHandshakes counts the handshakes in progress.
type pendingHandshakes struct {
	mu    sync.Mutex
	all   int
	hosts map[string]int
}

func (w *pendingHandshakes) enter(host string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.all >= maxPending || w.hosts[host] >= maxPendingHost {
		return false
	}
	w.all++
	w.hosts[host]++
	return true
}

func (w *pendingHandshakes) leave(host string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all--
	if w.hosts[host]--; w.hosts[host] == 0 {
		delete(w.hosts, host)
	}
}

func remoteHost(c net.Conn) string {
	addr := c.RemoteAddr().String()
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return addr
}

const (
	minBackoff = 50 * time.Millisecond
	maxBackoff = 2 * time.Second
	// A refused node may be accepted after a change of configuration, so it keeps trying, slowly.
	minRefusedBackoff = 2 * time.Second
	maxRefusedBackoff = 5 * time.Second
)

// dial keeps a link with a target until ctx ends. A link that is up outlives ctx:
// SetPeers and Run end it.
func (l *Links) dial(ctx context.Context, t Target) {
	backoff := minBackoff
	for ctx.Err() == nil {
		if old := l.existingLink(t); old != nil {
			select {
			case <-old.down:
			case <-ctx.Done():
				return
			}
			backoff = minBackoff
		}
		start := time.Now()
		err := l.dialOnce(ctx, t)
		if time.Since(start) > 2*(Lease+handshakeTimeout) {
			backoff = minBackoff // it was up
		}
		pause := jitter(backoff/2, backoff)
		backoff = min(2*backoff, maxBackoff)
		if Refused(err) {
			pause = jitter(minRefusedBackoff, maxRefusedBackoff)
		}
		sleep(ctx, pause)
	}
}

// existingLink returns the existing link to the target, or nil.
func (l *Links) existingLink(t Target) *Peer {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.links[t.Name]
	if p == nil || (t.Boot != 0 && t.Boot != p.Boot()) {
		return nil
	}
	return p
}

// dialOnce makes one attempt and, where it succeeds, returns when the link is down.
func (l *Links) dialOnce(ctx context.Context, t Target) error {
	timeout, cancel := context.WithTimeout(ctx, handshakeTimeout)
	conn, err := l.c.Dial(timeout, t.Addr)
	cancel()
	if err != nil {
		l.m.dialFailures.Inc()
		return fmt.Errorf("dial peer %s at %s: %w", t.Name, t.Addr, err)
	}
	p, err := l.handshake(ctx, conn, t.Name)
	if err != nil {
		conn.Close()
		if ctx.Err() == nil {
			l.reportFailure(t.Name, err)
		}
		return err
	}
	return l.serve(p)
}

func jitter(least, most time.Duration) time.Duration {
	return least + random.N(most-least+1)
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// mayLog limits the lines on one topic for one peer or remote host.
func (l *Links) mayLog(topic, remote string) bool {
	return l.logLimit.Allow(topic+"\x00"+remote, time.Now())
}

func (l *Links) warn(topic, remote, message string, err error, attrs ...any) {
	if l.mayLog(topic, remote) {
		l.c.Logger.Warn(message, append(attrs, "peer", remote, "error", err.Error())...)
	}
}

func (l *Links) logUp(p *Peer) {
	if !p.confirmed.Load() && !l.mayLog("link up with a node that is not a member", remoteHost(p.conn)) {
		return // limit by host, since an unknown node can make up names
	}
	l.c.Logger.Info("peer linked", slog.String("peer", p.Name()),
		slog.Int("protocol", int(p.protocol)), slog.Bool("dialled", p.dialled))
}

func (l *Links) logDown(p *Peer) {
	if !p.confirmed.Load() && !l.mayLog("link down with a node that is not a member", remoteHost(p.conn)) {
		return
	}
	level := slog.LevelWarn
	switch p.closeErr.reason {
	case byShutdown, byNotMember, byReplaced, byPeer:
		level = slog.LevelInfo
	case byGarbage:
		if !l.mayLog("garbage", p.Name()) {
			return
		}
	}
	l.c.Logger.Log(context.Background(), level, "peer link down", slog.String("peer", p.Name()),
		slog.String("reason", string(p.closeErr.reason)), slog.String("error", p.closeErr.Error()))
}
