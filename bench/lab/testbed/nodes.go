package testbed

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// StartTime is how long a cluster may take until its nodes are ready and see
// each other.
const StartTime = 60 * time.Second

// poll is the time between two questions to nodes that are waited for.
const poll = 10 * time.Millisecond

// ClusterConfig is what a cluster is made of.
type ClusterConfig struct {
	// Kvca is the path of the program, Dir takes its logs.
	Kvca, Dir string
	Places    []Place
	// Backends are base URLs, the same for all nodes.
	Backends []string
	// Flags are added to every node's command line.
	Flags []string
	// Unlinked says that the nodes reach each other by gossip only.
	Unlinked bool
}

// Cluster is several nodes. Close ends them.
type Cluster struct {
	ClusterConfig
	Nodes []*Node
}

// StartCluster starts the nodes and returns when all are ready and see each other.
func StartCluster(ctx context.Context, cfg ClusterConfig) (*Cluster, error) {
	if _, err := os.Stat(cfg.Kvca); err != nil {
		return nil, fmt.Errorf("start nodes: %w (build it first)", err)
	}
	c := &Cluster{ClusterConfig: cfg}
	for _, p := range cfg.Places {
		n := &Node{Place: p, cluster: c}
		if err := n.start(ctx); err != nil {
			c.Close()
			return nil, err
		}
		c.Nodes = append(c.Nodes, n)
	}
	if err := c.awaitStart(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Cluster) awaitStart(ctx context.Context) error {
	began := time.Now()
	for _, n := range c.Nodes {
		if err := n.awaitReady(ctx, StartTime-time.Since(began)); err != nil {
			return err
		}
	}
	if c.Unlinked {
		return AwaitNodes(ctx, c.Nodes, Unlinked, Owned)
	}
	return AwaitNodes(ctx, c.Nodes, Whole, Owned)
}

// Addrs are where clients reach nodes.
func Addrs(list []*Node) []string {
	addrs := make([]string, len(list))
	for i, n := range list {
		addrs[i] = n.Client
	}
	return addrs
}

// Close ends all nodes at once and waits for them.
func (c *Cluster) Close() {
	var ending sync.WaitGroup
	for _, n := range c.Nodes {
		ending.Go(n.Child.Close)
	}
	ending.Wait()
}

// Await repeats a check until it holds and returns how long that took. The error
// after the limit is the check's last one.
func Await(ctx context.Context, limit time.Duration, check func(ctx context.Context) error) (time.Duration, error) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var last error
	for {
		err := check(ctx)
		if err == nil {
			return time.Since(began), nil
		}
		if ctx.Err() == nil || last == nil {
			last = err // not the one that says that the time is over
		}
		select {
		case <-ctx.Done():
			return limit, fmt.Errorf("not within %v: %w", time.Since(began).Round(time.Millisecond), last)
		case <-time.After(poll):
		}
	}
}

// maxJoin is how many others a node is told of at its start.
const maxJoin = 3

// Node is one kvca process of a cluster, which may be another one after Restart.
type Node struct {
	Place
	*Gateway
	cluster *Cluster
	// starts counts the processes there were.
	starts int
}

// args is the command line of a node.
func (n *Node) args() []string {
	c := &n.cluster.ClusterConfig
	args := append(slices.Clone(n.Enter), cmp.Or(n.Kvca, c.Kvca), "serve", "--node-name", n.Place.Name, "--listen", n.Client, "--admin", n.Place.Admin, "--log-level", "warn")
	if len(c.Places) > 1 { // a single node keeps these ports closed, as it does by default
		args = append(args, "--gossip", n.Gossip, "--link", n.Link)
	}
	joins := 0
	for _, p := range c.Places {
		if p.Name != n.Place.Name && joins < maxJoin {
			args = append(args, "--join", p.Gossip)
			joins++
		}
	}
	for i, b := range c.Backends {
		args = append(args, "--backend", BackendID(i)+"="+b)
	}
	if n.inNamespace() {
		args = append(args, "--admin-token-file", n.tokenFile(), "--insecure-cluster") // only the namespaces reach these ports
		args = append(args, "--state-dir", filepath.Join(c.Dir, n.Place.Name+".state"))
	}
	return append(append(args, c.Flags...), n.Flags...)
}

// adminToken lets this program drain backends and take profiles of nodes that it reaches
// over a network.
const adminToken = "the admin token of a measured node"

// inNamespace is whether the node runs in a namespace of its own, so as on another host.
func (n *Node) inNamespace() bool { return slices.Contains(n.Enter, "netns") }

func (n *Node) tokenFile() string { return filepath.Join(n.cluster.Dir, "admin.token") }

// BackendID is what a cluster's nodes call their i-th backend.
func BackendID(i int) string { return fmt.Sprintf("fake-%d", i) }

// start starts the process, and does not wait until it serves.
func (n *Node) start(ctx context.Context) error {
	n.starts++
	token := ""
	if n.inNamespace() {
		token = adminToken
		if err := os.WriteFile(n.tokenFile(), []byte(token), 0o600); err != nil {
			return fmt.Errorf("write the admin token: %w", err)
		}
	}
	child, err := StartChild(ctx, ChildSpec{
		Name: fmt.Sprintf("%s-%d", n.Place.Name, n.starts), Dir: n.cluster.Dir, Args: n.args(),
	})
	if err != nil {
		return err
	}
	n.Gateway = &Gateway{Name: n.Place.Name, Addr: n.Client, Admin: n.Place.Admin, Token: token, Child: child}
	return nil
}

// Restart starts a node that has ended again, with its name and its addresses,
// and returns the time until it was ready.
func (n *Node) Restart(ctx context.Context, limit time.Duration) (time.Duration, error) {
	began := time.Now()
	if err := n.start(ctx); err != nil {
		return 0, err
	}
	err := n.awaitReady(ctx, limit)
	return time.Since(began), err
}

// awaitReady waits until the node says that it is ready.
func (n *Node) awaitReady(ctx context.Context, limit time.Duration) error {
	if err := n.Await(ctx, limit, func() error { return n.Ready(ctx) }); err != nil {
		return fmt.Errorf("wait for %s: %w", n.Place.Name, err)
	}
	return nil
}

// SumMetric adds up a metric over the nodes, and over its series that have all the labels, which
// are given as name and value in turns. A metric without a series counts as 0.
func SumMetric(ctx context.Context, list []*Node, name string, labels ...string) (sum float64, err error) {
	for _, n := range list {
		text, err := n.get(ctx, "/metrics")
		if err != nil {
			return 0, err
		}
		parser := expfmt.NewTextParser(model.LegacyValidation)
		families, err := parser.TextToMetricFamilies(bytes.NewReader(text))
		if err != nil {
			return 0, fmt.Errorf("read metrics: %w", err)
		}
		samples, err := expfmt.ExtractSamples(&expfmt.DecodeOptions{}, slices.Collect(maps.Values(families))...)
		if err != nil {
			return 0, fmt.Errorf("read metrics: %w", err)
		}
		for _, s := range samples {
			matches := string(s.Metric[model.MetricNameLabel]) == name
			for pair := range slices.Chunk(labels, 2) {
				matches = matches && string(s.Metric[model.LabelName(pair[0])]) == pair[1]
			}
			if matches {
				sum += float64(s.Value)
			}
		}
	}
	return sum, nil
}

// Handles are the resources that a node could leak.
type Handles struct{ Goroutines, Descriptors int }

// Handles counts a node's. The query itself briefly costs the node some of each.
func (n *Node) Handles(ctx context.Context) (h Handles, err error) {
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.PID))
	if err != nil {
		return h, fmt.Errorf("count descriptors: %w", err)
	}
	h.Descriptors = len(open)
	profile, err := n.get(ctx, "/debug/pprof/goroutine?debug=1")
	if err != nil {
		return h, err
	}
	if _, err := fmt.Sscanf(string(profile), "goroutine profile: total %d", &h.Goroutines); err != nil {
		return h, fmt.Errorf("read goroutine profile: %w", err)
	}
	return h, nil
}

// leakTolerance is the tolerated growth of each kind of handle, for a probe or scrape in flight.
const leakTolerance = 12

// AwaitHandles waits until idle connections have closed and the node has no more handles than
// before. It returns the last count.
func (n *Node) AwaitHandles(ctx context.Context, before Handles) (after Handles, err error) {
	_, err = Await(ctx, SettleTime, func(context.Context) (err error) {
		after, err = n.Handles(ctx)
		if after.Goroutines > before.Goroutines+leakTolerance || after.Descriptors > before.Descriptors+leakTolerance {
			return errors.New("handles have leaked")
		}
		return err
	})
	return after, err
}

// Place is where a node runs and what it is called.
type Place struct {
	Name string
	// Kvca is the path of the node's program. Default: the program of the cluster.
	Kvca string
	// Enter is put in front of the node's command line.
	Enter []string
	// Client and Admin are where it serves clients and people, Gossip and Link
	// where it meets its peers; each is a host and a port.
	Client, Admin, Gossip, Link string
	// Flags are added to the node's command line, behind the flags of all nodes.
	Flags []string
}

// LocalPlaces finds places for n nodes on 127.0.0.1.
func LocalPlaces(n int) ([]Place, error) {
	const each = 4
	ports, err := FreePorts(each * n)
	if err != nil {
		return nil, err
	}
	places := make([]Place, n)
	for i := range places {
		addr := func(k int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(ports[each*i+k])) }
		places[i] = Place{Name: fmt.Sprintf("node-%d", i), Client: addr(0), Admin: addr(1), Gossip: addr(2), Link: addr(3)}
	}
	return places, nil
}

const (
	// probeTimeout is how long a node may take to say that it is ready.
	probeTimeout = 500 * time.Millisecond
	// maxTimeouts is how many probes in a row may time out before a node counts as down. A node that
	// is not ready, or refuses the connection, is down at once.
	maxTimeouts = 2
)

// Balancer knows which nodes are ready, as a load balancer does. Each node has its
// own asker, since one that is away must not hide the others. Close ends them.
type Balancer struct {
	nodes  []balanced
	stop   context.CancelFunc
	asking sync.WaitGroup
}

// balanced is one node as the balancer sees it; why is nil while it is ready.
type balanced struct {
	addr string
	why  atomic.Pointer[error]
}

// StartBalancer asks the nodes again and again.
func StartBalancer(ctx context.Context, list []*Node, every time.Duration) *Balancer {
	b := &Balancer{nodes: make([]balanced, len(list))}
	ctx, b.stop = context.WithCancel(ctx)
	for i, n := range list {
		b.nodes[i].addr = n.Client
		// A Node is another process after a restart; its addresses stay.
		asker := &Gateway{Name: n.Place.Name, Admin: n.Place.Admin}
		b.asking.Go(func() { b.nodes[i].watch(ctx, asker, every) })
	}
	return b
}

func (n *balanced) watch(ctx context.Context, asker *Gateway, every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	silent := 0
	for {
		ask, done := context.WithTimeout(ctx, probeTimeout)
		err := asker.Ready(ask)
		done()
		switch {
		case err == nil:
			silent = 0
			n.why.Store(nil)
		case !errors.Is(err, context.DeadlineExceeded):
			n.why.Store(&err)
		default:
			if silent++; silent >= maxTimeouts {
				n.why.Store(&err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// Ready are the addresses at which clients are served now.
func (b *Balancer) Ready() []string {
	var list []string
	for i := range b.nodes {
		if b.nodes[i].why.Load() == nil {
			list = append(list, b.nodes[i].addr)
		}
	}
	return list
}

// Why returns the errors of the nodes that are not ready.
func (b *Balancer) Why() error {
	var faults []error
	for i := range b.nodes {
		if why := b.nodes[i].why.Load(); why != nil {
			faults = append(faults, *why)
		}
	}
	return errors.Join(faults...)
}

// Close ends the askers and waits for them.
func (b *Balancer) Close() {
	b.stop()
	b.asking.Wait()
}
