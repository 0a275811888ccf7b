package testbed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Lab is namespaces and the wire between them. Close ends it.
type Lab struct {
	lock *os.File
	*wire
}

// ErrNoNamespaces means that this machine can't have a Lab.
var ErrNoNamespaces = errors.New("network namespaces are not to be had")

// maxNodes bounds a lab; the addresses allow no more than 250.
const maxNodes = 16

// waitTime is how long a lab waits for another one's end.
const waitTime = time.Minute

// lockPath is the same for all processes, whatever their TMPDIR, because they share the lab's names
// and addresses.
const lockPath = "/run/kvca-netns.lock"

// NewLab makes a namespace for each of so many nodes.
func NewLab(ctx context.Context, nodes int, f NetFaults) (*Lab, error) {
	if err := checkRequirements(); err != nil {
		return nil, err
	}
	if nodes > maxNodes {
		return nil, fmt.Errorf("%d namespaces, want %d at most", nodes, maxNodes)
	}
	l := &Lab{wire: newWire(nodes, f)}
	var err error
	if l.lock, err = lock(ctx); err != nil {
		return nil, err
	}
	// A process that was killed leaves its namespaces and interfaces behind.
	if err := removeNamespaces(ctx); err != nil {
		return nil, errors.Join(err, l.lock.Close())
	}
	for i := range nodes {
		if err := l.add(ctx, i); err != nil {
			return nil, errors.Join(err, l.Close())
		}
	}
	l.wire.run()
	return l, nil
}

// lock waits until no other process has a lab. The lock ends with the file, so
// with the process.
func lock(ctx context.Context) (*os.File, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTime)
	defer cancel()
	f, err := os.OpenFile(lockPath, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoNamespaces, err)
	}
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return f, nil
		}
		select {
		case <-ctx.Done():
			f.Close()
			return nil, fmt.Errorf("wait for another lab's end: %w", err)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// checkRequirements says what this machine lacks.
func checkRequirements() error {
	if os.Geteuid() != 0 {
		return fmt.Errorf("%w: only root may make them", ErrNoNamespaces)
	}
	if _, err := exec.LookPath("ip"); err != nil {
		return fmt.Errorf("%w: iproute2 is not installed", ErrNoNamespaces)
	}
	f, err := os.OpenFile(tunPath, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoNamespaces, err)
	}
	return f.Close()
}

// add makes the i-th namespace: its loopback, its way to the machine, and its end
// of the wire.
func (l *Lab) add(ctx context.Context, i int) error {
	ns, host := namespaceName(i), interfaceName(i)
	if err := ip(ctx, "netns add "+ns); err != nil {
		return fmt.Errorf("%w: %w", ErrNoNamespaces, err)
	}
	for _, args := range []string{
		"link add " + host + " type veth peer name eth0 netns " + ns,
		"addr add " + l.outside(i) + "/30 dev " + host,
		"link set " + host + " up",
		"-n " + ns + " addr add " + l.Host(i) + "/30 dev eth0",
		"-n " + ns + " link set lo up",
		"-n " + ns + " link set eth0 up",
		"-n " + ns + " route add default via " + l.outside(i),
	} {
		if err := ip(ctx, args); err != nil {
			return err
		}
	}
	end, err := openTUN(ns)
	if err != nil {
		return err
	}
	l.wire.ends = append(l.wire.ends, end)
	return errors.Join(
		ip(ctx, "-n "+ns+" addr add "+l.Peers(i)+"/24 dev "+tunName),
		ip(ctx, "-n "+ns+" link set "+tunName+" up"),
	)
}

// namespaceName is the name of the i-th namespace.
func namespaceName(i int) string { return fmt.Sprintf("kvca-lab-%d", i) }

// interfaceName is the name of the machine's end of the veth pair to the i-th namespace.
func interfaceName(i int) string { return fmt.Sprintf("kvca%d", i) }

// Enter is what to put in front of a command line to run it in a namespace.
func (l *Lab) Enter(i int) []string { return []string{"ip", "netns", "exec", namespaceName(i)} }

// Host is the address at which the machine reaches a namespace.
func (l *Lab) Host(i int) string { return net.IPv4(10, 211, byte(i), 2).String() }

// outside is the machine's end of the same.
func (l *Lab) outside(i int) string { return net.IPv4(10, 211, byte(i), 1).String() }

// Machine is an address of the machine that all namespaces reach.
func (l *Lab) Machine() string { return l.outside(0) }

// Peers is the address of a namespace on the wire.
func (l *Lab) Peers(i int) string { return net.IPv4(10, 212, 0, byte(i+1)).String() }

// Close removes the namespaces. What runs in them must have ended.
func (l *Lab) Close() error {
	defer l.lock.Close()
	l.wire.close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return removeNamespaces(ctx)
}

// removeNamespaces deletes the namespaces and interfaces of any lab. The caller holds the lock.
func removeNamespaces(ctx context.Context) (err error) {
	for i := range maxNodes {
		// Closing connections keep a namespace and its veth pair alive for minutes after its name is
		// deleted, so the pair is deleted first.
		if _, missing := net.InterfaceByName(interfaceName(i)); missing == nil {
			err = errors.Join(err, ip(ctx, "link del "+interfaceName(i)))
		}
		if _, missing := os.Stat("/run/netns/" + namespaceName(i)); missing == nil {
			err = errors.Join(err, ip(ctx, "netns del "+namespaceName(i)))
		}
	}
	return err
}

// ip runs one command of iproute2.
func ip(ctx context.Context, args string) error {
	text, err := exec.CommandContext(ctx, "ip", strings.Fields(args)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("ip %s: %w: %s", args, err, strings.TrimSpace(string(text)))
	}
	return nil
}

// Places are where the lab's nodes run.
func (l *Lab) Places() []Place {
	places := make([]Place, len(l.ends))
	for i := range places {
		places[i] = Place{
			Name: fmt.Sprintf("node-%d", i), Enter: l.Enter(i),
			Client: l.Host(i) + ":8080", Admin: l.Host(i) + ":8081", Gossip: l.Peers(i) + ":7946", Link: l.Peers(i) + ":7947",
		}
	}
	return places
}

// deadEndTable is the routing table, in each namespace, whose packets reach no host.
const deadEndTable = 100

// DropPort starts or stops losing all TCP packets that the namespaces send to a port. Unlike a
// blackhole route, it gives the sender no error.
func (l *Lab) DropPort(ctx context.Context, port int, on bool) (err error) {
	verb := "del"
	if on {
		verb = "add"
	}
	for i := range l.ends {
		in := "-n " + namespaceName(i)
		gateway := fmt.Sprintf("10.211.%d.254", i)
		err = errors.Join(err,
			ip(ctx, fmt.Sprintf("%s neigh replace %s lladdr 02:00:00:00:00:01 dev eth0", in, gateway)), // no interface has that address
			ip(ctx, fmt.Sprintf("%s route replace default via %s dev eth0 onlink table %d", in, gateway, deadEndTable)),
			ip(ctx, fmt.Sprintf("%s rule %s ipproto tcp dport %d lookup %d", in, verb, port, deadEndTable)),
		)
	}
	return err
}

const (
	tunPath = "/dev/net/tun"
	tunName = "peers0"
)

// openTUN makes a TUN device in a namespace. A device belongs to the namespace of
// the thread that opens it, so the thread visits it.
func openTUN(ns string) (*os.File, error) {
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		runtime.UnlockOSThread()
		return nil, fmt.Errorf("find the own namespace: %w", err)
	}
	defer home.Close()
	away, err := os.Open("/run/netns/" + ns)
	if err != nil {
		runtime.UnlockOSThread()
		return nil, fmt.Errorf("find namespace %s: %w", ns, err)
	}
	defer away.Close()
	if err := unix.Setns(int(away.Fd()), unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return nil, fmt.Errorf("enter namespace %s: %w", ns, err)
	}
	f, openErr := tun()
	if err := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); err != nil {
		// The thread stays locked: it ends with the goroutine, and nothing else runs
		// in the wrong namespace.
		return nil, fmt.Errorf("leave namespace %s: %w", ns, err)
	}
	runtime.UnlockOSThread()
	return f, openErr
}

// tun makes the device in the thread's namespace: whole IP packets, no headers of
// its own.
func tun() (*os.File, error) {
	fd, err := unix.Open(tunPath, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", tunPath, err)
	}
	request, err := unix.NewIfreq(tunName)
	if err == nil {
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("make %s: %w", tunName, err)
	}
	return os.NewFile(uintptr(fd), tunPath), nil // which polls it, since it does not block
}

const (
	// maxPacket is more than the devices' MTU.
	maxPacket = 2048
	// maxQueue bounds the packets that are under way to one node.
	maxQueue = 4096
)

// NetFaults are what the wire does to packets, each way.
type NetFaults struct {
	Delay time.Duration
	// Loss is the share of packets that are lost.
	Loss float64
}

// wire carries packets between the ends of a lab.
type wire struct {
	faults NetFaults
	ends   []*os.File
	queues []chan packet
	// isolated is the end that is cut off from the others; nil while the wire is whole.
	isolated atomic.Pointer[int]
	running  sync.WaitGroup
	closed   chan struct{}
}

// packet is one that is under way.
type packet struct {
	due  time.Time
	data []byte
}

func newWire(nodes int, f NetFaults) *wire {
	w := &wire{faults: f, closed: make(chan struct{})}
	for range nodes {
		w.queues = append(w.queues, make(chan packet, maxQueue))
	}
	return w
}

func (w *wire) run() {
	for i, end := range w.ends {
		w.running.Go(func() { w.collect(i, end) })
		w.running.Go(func() { w.deliver(w.queues[i], end) })
	}
}

// close ends the goroutines and the devices.
func (w *wire) close() {
	close(w.closed)
	for _, end := range w.ends {
		end.Close()
	}
	w.running.Wait()
}

// Isolate cuts a node off from all others.
func (w *wire) Isolate(node int) { w.isolated.Store(&node) }

// Heal makes the wire whole.
func (w *wire) Heal() { w.isolated.Store(nil) }

// collect reads what a node sends until its end is closed.
func (w *wire) collect(from int, end *os.File) {
	buf := make([]byte, maxPacket)
	for {
		n, err := end.Read(buf)
		if err != nil {
			return
		}
		if to, ok := w.destination(buf[:n]); ok && w.passes(from, to) {
			w.send(to, buf[:n])
		}
	}
}

// destination reads which end an IPv4 packet is for.
func (w *wire) destination(data []byte) (to int, ok bool) {
	if len(data) < 20 || data[0]>>4 != 4 {
		return 0, false
	}
	to = int(data[19]) - 1
	return to, to >= 0 && to < len(w.ends)
}

// passes decides on one packet.
func (w *wire) passes(from, to int) bool {
	if n := w.isolated.Load(); n != nil && (from == *n || to == *n) {
		return false
	}
	return rand.Float64() >= w.faults.Loss
}

// send queues a packet, or drops it if the queue is full.
func (w *wire) send(to int, data []byte) {
	select {
	case w.queues[to] <- packet{due: time.Now().Add(w.faults.Delay), data: bytes.Clone(data)}:
	default:
	}
}

// deliver writes packets to a node when they are due. The delay is the same for
// all, so they stay in order.
func (w *wire) deliver(queue chan packet, end *os.File) {
	for {
		select {
		case <-w.closed:
			return
		case p := <-queue:
			if early := time.Until(p.due); early > 0 {
				time.Sleep(early)
			}
			_, _ = end.Write(p.data) // a failed write is one more lost packet
		}
	}
}
