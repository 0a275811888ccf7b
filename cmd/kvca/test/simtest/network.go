package simtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

// Network connects hosts.
type Network struct {
	mu      sync.Mutex
	rng     *rand.Rand
	hosts   map[string]*Host
	byIP    map[netip.Addr]*Host
	names   map[string][]string // added by Network.Name
	conns   map[*conn]struct{}  // ends that are open
	group   map[string]int      // each host's side of a partition; nil without one
	changed chan struct{}       // closed and replaced when faults change

	packets packetFaults
	streams delay
	// regionDelay is the extra one-way delay between hosts of different regions.
	regionDelay time.Duration
}

type packetFaults struct {
	drop, duplicate, reorder float64
	delay
}

type delay struct{ delay, jitter time.Duration }

// NewNetwork makes a network whose faults follow from seed.
func NewNetwork(seed uint64) *Network {
	return &Network{
		rng:     rand.New(rand.NewPCG(seed, 0x6b766361)),
		hosts:   map[string]*Host{},
		byIP:    map[netip.Addr]*Host{},
		names:   map[string][]string{},
		conns:   map[*conn]struct{}{},
		changed: make(chan struct{}),
	}
}

// SetSource replaces the generator of the network's faults and delays.
func (n *Network) SetSource(source rand.Source) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rng = rand.New(source)
}

// Host is one machine. Its fields are guarded by the network's mutex.
type Host struct {
	net  *Network
	name string
	ip   netip.Addr

	paused, killed bool
	streamDelay    time.Duration
	region         int // counted from 1; 0 for none
	ports          map[int]*packetPort
	listeners      map[int]*listener
	ephemeral      int // the source port of the last dial
}

// Host returns the host with that name, and creates it at the first call.
func (n *Network) Host(name string) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	if h := n.hosts[name]; h != nil {
		return h
	}
	number := len(n.hosts) + 1
	h := &Host{
		net: n, name: name,
		ip:        netip.AddrFrom4([4]byte{10, 0, byte(number >> 8), byte(number)}),
		ports:     map[int]*packetPort{},
		listeners: map[int]*listener{},
		ephemeral: 32768,
	}
	n.hosts[name], n.byIP[h.ip] = h, h
	return h
}

// Name is the host's name.
func (h *Host) Name() string { return h.name }

// IP is the host's address.
func (h *Host) IP() netip.Addr { return h.ip }

// Name sets the hosts that a DNS name resolves to.
func (n *Network) Name(name string, hosts ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.names[name] = slices.Clone(hosts)
}

// LookupNetIP resolves hosts' names and those made by Name, as net.Resolver does.
func (n *Network) LookupNetIP(_ context.Context, _, host string) ([]netip.Addr, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	names, ok := n.names[host]
	if !ok {
		names = []string{host}
	}
	var ips []netip.Addr
	for _, name := range names {
		if h := n.hosts[name]; h != nil {
			ips = append(ips, h.ip)
		}
	}
	if len(ips) == 0 {
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return ips, nil
}

// find resolves addr to a host and a port. The caller holds the lock.
func (n *Network) find(addr string) (*Host, int, error) {
	host, service, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, 0, err
	}
	port, err := strconv.Atoi(service)
	if err != nil {
		return nil, 0, fmt.Errorf("port of %q: %w", addr, err)
	}
	if h := n.hosts[host]; h != nil {
		return h, port, nil
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		if h := n.byIP[ip.Unmap()]; h != nil {
			return h, port, nil
		}
	}
	return nil, 0, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
}

// draw returns d's delay with random jitter. The caller holds the lock.
func (n *Network) draw(d delay) time.Duration {
	if d.jitter <= 0 {
		return d.delay
	}
	return d.delay + time.Duration(n.rng.Int64N(int64(d.jitter)))
}

// SetPackets sets what happens to packets: the shares that are dropped, doubled and
// overtaken by later ones, and how long all of them take.
func (n *Network) SetPackets(drop, duplicate, reorder float64, wait, jitter time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.packets = packetFaults{drop, duplicate, reorder, delay{wait, jitter}}
}

// SetStreams sets the one-way delay of streams.
func (n *Network) SetStreams(wait, jitter time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.streams = delay{wait, jitter}
}

// SetRegions puts each group of hosts into a region. Packets and streams between two regions take
// wait longer each way. A host that is in no group has no such delay.
func (n *Network) SetRegions(wait time.Duration, groups ...[]*Host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.regionDelay = wait
	for i, group := range groups {
		for _, h := range group {
			h.region = i + 1
		}
	}
}

// distance returns the one-way delay that two hosts' regions add. The caller holds the lock.
func (n *Network) distance(a, b *Host) time.Duration {
	if a.region == 0 || b.region == 0 || a.region == b.region {
		return 0
	}
	return n.regionDelay
}

// Partition lets only hosts of one group reach each other, in place of an earlier
// partition; hosts that no group names are a group of their own.
func (n *Network) Partition(groups ...[]string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.settle()
	n.group = map[string]int{}
	for i, g := range groups {
		for _, name := range g {
			n.group[name] = i + 1
		}
	}
	n.wakeAll()
}

// Heal ends a partition; stalled streams continue.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.group = nil
	n.wakeAll()
}

// CutStreams resets the connections between two hosts; new ones can be opened.
func (n *Network) CutStreams(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if c.host.name == a && c.peer.name == b || c.host.name == b && c.peer.name == a {
			c.reset(syscall.ECONNRESET)
		}
	}
}

// Close kills every host.
func (n *Network) Close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, h := range n.hosts {
		h.kill()
	}
}

// Pause stops the host's process as SIGSTOP does, as far as the network can show it:
// it sends and reads nothing, but its kernel still accepts connections.
func (h *Host) Pause() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.paused = true
	h.net.wakeAll()
}

// Resume undoes Pause; the host receives and sends the packets that were delayed.
func (h *Host) Resume() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.paused = false
	for _, p := range h.ports {
		p.flush()
	}
	h.net.wakeAll()
}

// Kill ends the host's process: its connections are reset, its ports closed, and
// it sends nothing until Restart.
func (h *Host) Kill() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.kill()
}

func (h *Host) kill() {
	h.killed, h.paused = true, false
	for c := range h.net.conns {
		// The kernel still delivers what was sent on connections closed before the kill.
		if c.host == h || c.peer == h && !c.in.ended {
			c.reset(syscall.ECONNRESET)
		}
	}
	for port, l := range h.listeners {
		l.close()
		delete(h.listeners, port)
	}
	for port, p := range h.ports {
		p.closed = true
		delete(h.ports, port)
	}
	h.net.wakeAll()
}

// Restart lets a new process open ports and dial. The old one's ports stay closed;
// stop it first, since the network can't distinguish the dials of the two.
func (h *Host) Restart() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.killed = false
}

// reach reports whether packets get from a to b. The caller holds the lock.
func (n *Network) reach(a, b *Host) bool {
	return a == b || n.group == nil || n.group[a.name] == n.group[b.name]
}

// settle delivers the data that is already due, before the faults change. The caller holds the
// lock.
func (n *Network) settle() {
	now := time.Now()
	for c := range n.conns {
		c.in.arrive(now)
	}
}

// wakeAll wakes all blocked reads, writes and dials. The caller holds the lock.
func (n *Network) wakeAll() {
	close(n.changed)
	n.changed = make(chan struct{})
	for c := range n.conns {
		c.in.wake()
		c.out.wake()
	}
}

// SetStreamDelay adds d to the time that data takes on all streams from and to the host.
func (h *Host) SetStreamDelay(d time.Duration) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.streamDelay = d
}

// NodeNetwork lets a whole gateway run on a simulated host, as the Network of package
// kvca/cmd/kvca/node.
type NodeNetwork struct{ Host *Host }

func portOf(address string) int {
	port, _ := strconv.Atoi(address[strings.LastIndexByte(address, ':')+1:])
	return port
}

// Listen is Host.Listen for the port of HOST:PORT.
func (n NodeNetwork) Listen(address string) (net.Listener, error) {
	return n.Host.Listen(portOf(address))
}

// Gossip is Host.Packet for the port of HOST:PORT.
func (n NodeNetwork) Gossip(address string) memberlist.Transport {
	return n.Host.Packet(portOf(address))
}

// Dial is Host.Dial in the form that http.Transport takes.
func (n NodeNetwork) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	return n.Host.Dial(ctx, address)
}
