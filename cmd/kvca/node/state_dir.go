package node

import (
	"errors"
	"fmt"
	"net"
	"os"

	"kvca/cmd/kvca/node/statedir"
)

// openStateDir opens the state directory, if the node has one, and reads the drains.
func (n *Node) openStateDir() (err error) {
	if path := n.settings.Access.StateDir; path != "" {
		n.state, err = statedir.Open(path, n.identifyCluster)
	} else if path := n.settings.Access.DefaultStateDir; path != "" {
		n.state, err = n.openDefaultStateDir(path)
	}
	if err == nil {
		err = n.drains.load(n.state, n.log)
	}
	if err != nil {
		return fmt.Errorf("--state-dir: %w", err)
	}
	return nil
}

// openDefaultStateDir tells apart the nodes that one host runs from the same files. A node that
// finds the directory in use, perhaps by its own draining predecessor, goes on with a copy for its
// client port. It returns to that copy in later runs.
func (n *Node) openDefaultStateDir(path string) (*statedir.Dir, error) {
	_, port, _ := net.SplitHostPort(n.listeners.byFlag("listen").Addr().String())
	own := path + "-" + port
	if _, err := os.Stat(own); err != nil {
		if dir, err := statedir.Open(path, n.identifyCluster); !errors.Is(err, statedir.ErrInUse) {
			return dir, err
		}
		if err := statedir.Copy(path, own); err != nil {
			return nil, fmt.Errorf("copy %s, which another node uses: %w", path, err)
		}
	}
	return statedir.Open(own, n.identifyCluster)
}

func (n *Node) identifyCluster() statedir.Cluster {
	c := statedir.Cluster{Name: n.settings.Proxy.Cluster}
	if n.settings.HashKey != nil {
		c.Secrets = append(c.Secrets, statedir.Digest(n.reporter.digestSecret()))
	}
	if n.secrets.keys != nil {
		_, all := n.secrets.keys.GossipKeys()
		for _, key := range all {
			c.Secrets = append(c.Secrets, statedir.Digest(key))
		}
	}
	return c
}
