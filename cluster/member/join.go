package member

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"kvca/internal/random"
	"kvca/state"
)

// joiner keeps looking for other nodes. Only its own goroutine uses it.
type joiner struct {
	m         *Members
	joins     atomic.Pointer[[]target] // SetJoin replaces them
	alone     int                      // rounds in a row without another live node
	missing   bool                     // the last round had a node to contact, or a name did not resolve
	unsettled int                      // rounds that still compare with a live member
}

const (
	perRound        = 3                      // addresses called in one round
	firstRoundCalls = 64                     // and in the first one, at most
	firstWait       = 500 * time.Millisecond // for the first perRound of them, before the others are called
	maxResolved     = 256                    // addresses taken of one name
	resolveWait     = 2 * time.Second        // for the names of one round
	idlePause       = 15 * time.Second       // between rounds
	missingPause    = 3 * time.Second        // while a node is missing
	fastPause       = time.Second            // while displaced, and after a change
	settleRounds    = 3                      // after a change
	displacedFor    = 40 * time.Second       // since that was last seen
)

// SetJoin replaces Config.Join. No member is dropped because its address has left the list.
func (m *Members) SetJoin(addresses []string) error {
	joins, err := (&Config{Join: addresses}).joins()
	if err == nil {
		m.joiner.joins.Store(&joins)
		state.Wake(m.joinSoon)
	}
	return err
}

// run does rounds until ctx ends. The first is over when m.joined closes.
func (j *joiner) run(ctx context.Context) {
	j.firstRound(ctx)
	close(j.m.joined)
	last := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-j.m.joinSoon: // something changed: the pause is shorter now
			j.unsettled = settleRounds
		case <-time.After(time.Until(last.Add(jitter(j.pause())))):
			j.round(ctx)
			last = time.Now()
		}
	}
}

// pause returns the time between two rounds, before jitter.
func (j *joiner) pause() time.Duration {
	switch {
	case j.unsettled > 0 || j.m.displaced():
		return fastPause
	case j.missing && j.alone > 0:
		return min(time.Second<<min(j.alone-1, 4), missingPause)
	case j.missing:
		return missingPause
	}
	return idlePause
}

// jitter spreads d over d/2 to 3d/2.
func jitter(d time.Duration) time.Duration {
	return d/2 + random.N(d)
}

// firstRound calls a few addresses, and then all others that have not turned out to be members.
// Nodes that start together could otherwise meet only each other, and take themselves for the whole
// cluster.
func (j *joiner) firstRound(ctx context.Context) {
	wanted := j.missingAddresses(ctx)
	few := min(len(wanted), perRound)
	called := make(chan struct{})
	go func() {
		defer close(called)
		j.joinAll(ctx, wanted[:few])
	}()
	select {
	case <-called:
	case <-time.After(firstWait):
	}
	live := j.m.liveAddresses()
	others := slices.DeleteFunc(wanted[few:], func(a memberlist.Address) bool { return slices.Contains(live, a.Addr) })
	j.joinAll(ctx, others[:min(len(others), firstRoundCalls-few)])
	<-called
	j.countRound()
}

// round calls up to perRound addresses that should be members and are not.
func (j *joiner) round(ctx context.Context) {
	wanted := j.missingAddresses(ctx)
	wanted = append(j.syncTargets(), wanted...)
	j.joinAll(ctx, wanted[:min(len(wanted), perRound)])
	j.countRound()
}

// missingAddresses returns the addresses that should be members and are not, in random order. Any
// node may answer at a join address. Any other is a lost member's, and has that member's name.
func (j *joiner) missingAddresses(ctx context.Context) (wanted []memberlist.Address) {
	joins, unresolved := j.resolve(ctx)
	slices.Sort(joins)
	joins = slices.Compact(joins)
	for _, address := range joins {
		wanted = append(wanted, memberlist.Address{Addr: address})
	}
	for _, lost := range j.m.callees(missing) {
		if !slices.Contains(joins, lost.Addr) {
			wanted = append(wanted, lost)
		}
	}
	live := j.m.liveAddresses()
	wanted = slices.DeleteFunc(wanted, func(a memberlist.Address) bool { return slices.Contains(live, a.Addr) })
	j.m.forgetJoins(wanted)
	j.m.setUnreached(append(slices.DeleteFunc(joins, func(a string) bool { return slices.Contains(live, a) }), unresolved...))
	j.missing = len(wanted) > 0 || len(unresolved) > 0
	if !j.missing {
		j.m.forgetJoinFailure()
	}
	random.Shuffle(wanted)
	return wanted
}

// countRound records whether a round has left this node alone.
func (j *joiner) countRound() {
	if j.m.liveCount() > 1 {
		j.alone = 0
	} else {
		j.alone++
	}
}

// syncTargets picks live members to exchange state with: one after a change, to cover what gossip
// missed, and two while peers list this node at another address.
func (j *joiner) syncTargets() []memberlist.Address {
	n := 0
	if j.unsettled > 0 {
		j.unsettled--
		n = 1
	}
	if j.m.displaced() {
		n = perRound - 1
	}
	others := j.m.callees(alive)
	random.Shuffle(others)
	return others[:min(len(others), n)]
}

// resolve returns the current join addresses, and the names that did not resolve.
func (j *joiner) resolve(ctx context.Context) (all, unresolved []string) {
	ctx, cancel := context.WithTimeout(ctx, resolveWait)
	defer cancel()
	joins, unresolved := j.expandSRV(ctx)
	for _, t := range joins {
		if t.ip.IsValid() {
			all = append(all, t.String())
			continue
		}
		ips, err := j.m.config.Resolver.LookupNetIP(ctx, "ip", t.host)
		if err != nil {
			unresolved = append(unresolved, t.String())
			j.logUnresolved(ctx, t, err)
			continue
		}
		j.m.logLimit.Forget(t.String())
		j.warnLoopback(t, ips)
		for _, ip := range ips[:min(len(ips), maxResolved)] {
			all = append(all, t.at(ip))
		}
	}
	return all, unresolved
}

// logUnresolved logs a name that did not resolve, unless this node is shutting down.
func (j *joiner) logUnresolved(ctx context.Context, t target, err error) {
	if ctx.Err() == nil || errors.Is(ctx.Err(), context.DeadlineExceeded) {
		j.logFailure("join address does not resolve; will retry", t.String(), err)
	}
}

// expandSRV puts the targets of SRV records in the place of their names. unresolved are the names
// without any.
func (j *joiner) expandSRV(ctx context.Context) (joins []target, unresolved []string) {
	for _, t := range *j.joins.Load() {
		if !t.srv {
			joins = append(joins, t)
			continue
		}
		records, err := j.lookupSRV(ctx, t.host)
		if err != nil {
			unresolved = append(unresolved, t.String())
			j.logUnresolved(ctx, t, err)
			continue
		}
		j.m.logLimit.Forget(t.String())
		joins = append(joins, records...)
	}
	return joins, unresolved
}

// lookupSRV returns the targets of a name's SRV records, ignoring priorities.
func (j *joiner) lookupSRV(ctx context.Context, name string) ([]target, error) {
	resolver, ok := j.m.config.Resolver.(serviceResolver)
	if !ok {
		return nil, errors.New("the resolver knows no SRV records")
	}
	_, records, err := resolver.LookupSRV(ctx, "", "", name)
	if len(records) == 0 && err != nil {
		return nil, err
	}
	var all []target
	for _, r := range records[:min(len(records), maxResolved)] {
		host := strings.TrimSuffix(r.Target, ".")
		if host != "" && r.Port != 0 {
			all = append(all, target{host: host, port: r.Port})
		}
	}
	if len(all) == 0 {
		return nil, errors.New("no SRV record names a node")
	}
	return all, nil
}

// warnLoopback says that a name's nodes can't answer this one.
func (j *joiner) warnLoopback(t target, ips []netip.Addr) {
	own, err := netip.ParseAddrPort(j.m.self)
	if err != nil || !own.Addr().IsLoopback() {
		return
	}
	for _, ip := range ips {
		if !ip.IsLoopback() && j.m.logLimit.Allow("loopback "+t.String(), time.Now()) {
			j.m.log.Warn("gossip advertises a loopback address, which the nodes at the join address cannot reach",
				"join", t.String(), "resolved", ip.String(), "advertised", j.m.self)
			return
		}
	}
}

// joinAll exchanges state with all addresses in parallel, so their timeouts overlap.
func (j *joiner) joinAll(ctx context.Context, addrs []memberlist.Address) {
	if ctx.Err() != nil {
		return
	}
	var wait sync.WaitGroup
	for _, a := range addrs {
		wait.Go(func() {
			_, err := j.m.list.Join([]string{joinText(a)})
			j.recordJoin(ctx, a, err)
		})
	}
	wait.Wait()
}

func (j *joiner) recordJoin(ctx context.Context, a memberlist.Address, err error) {
	addr := a.Addr
	refused := joinRefusal(err)
	j.m.noteJoin(a, refused)
	if err == nil {
		j.m.noteReached(addr)
		j.m.metrics.joins.WithLabelValues("ok").Inc()
		j.m.logLimit.Forget(addr)
		return
	}
	if ctx.Err() != nil {
		return
	}
	j.m.metrics.joins.WithLabelValues("failed").Inc()
	if inner := errors.Unwrap(err); inner != nil {
		err = inner // without the list's frame
	}
	if refused != "" {
		j.m.log.Debug("join rejected", "address", addr, "error", err) // logged as a refusal
		return
	}
	j.logFailure("join failed; will retry", addr, err)
}

// logFailure keeps a failure for status. It logs the first one of an address since it last worked,
// and the others at debug.
func (j *joiner) logFailure(what, addr string, err error) {
	j.m.noteJoinFailure(addr, err)
	if j.m.logLimit.Allow(addr, time.Now()) {
		j.m.log.Warn(what, "address", addr, "error", err)
		return
	}
	j.m.log.Debug(what, "address", addr, "error", err)
}

// target is a parsed join address.
type target struct {
	host string // a name, or empty if ip is valid
	srv  bool   // the name's SRV records say the hosts and ports
	ip   netip.Addr
	port uint16
}

func (t target) at(ip netip.Addr) string {
	return netip.AddrPortFrom(ip.Unmap(), t.port).String()
}

func (t target) String() string {
	if t.srv {
		return srvScheme + t.host
	}
	if t.ip.IsValid() {
		return t.at(t.ip)
	}
	return net.JoinHostPort(t.host, strconv.Itoa(int(t.port)))
}

// srvScheme begins a join address whose hosts and ports stand in SRV records.
const srvScheme = "srv://"

// parseTarget reads "host:port"; without a port the default one is meant. It also reads
// "srv://name".
func parseTarget(s string) (target, error) {
	if name, found := strings.CutPrefix(s, srvScheme); found {
		if name == "" || strings.ContainsAny(name, ":/?") {
			return target{}, fmt.Errorf("join address %q is not srv://name", s)
		}
		return target{host: name, srv: true}, nil
	}
	host, service, err := net.SplitHostPort(s)
	if err != nil {
		host, service = s, strconv.Itoa(defaultPort)
	}
	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil || port == 0 || host == "" {
		return target{}, fmt.Errorf("join address %q is not host:port", s)
	}
	t := target{host: host, port: uint16(port)}
	if ip, err := netip.ParseAddr(host); err == nil {
		t.host, t.ip = "", ip.Unmap()
	}
	return t, nil
}
