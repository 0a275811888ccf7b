package testbed

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"
)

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
		args = append(args, "--admin-token-file", n.tokenFile())
	}
	return append(append(args, c.Flags...), n.Flags...)
}

// adminToken lets this program drain backends and take profiles of nodes that it reaches
// over a network.
const adminToken = "the admin token of a measured node"

// inNamespace is whether the node runs in a namespace of its own, so as on another host.
func (n *Node) inNamespace() bool { return len(n.Enter) > 0 }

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
