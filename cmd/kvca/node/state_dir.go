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

// openDefaultStateDir separates the nodes that one host runs from the same files. A node that finds
// the directory in use, perhaps by its own draining predecessor, continues with a copy for its
// client port, or else for its whole address. It returns to that copy in later runs.
func (n *Node) openDefaultStateDir(path string) (*statedir.Dir, error) {
	host, port, _ := net.SplitHostPort(n.listeners.byFlag("listen").Addr().String())
	paths := []string{path, path + "-" + port, path + "-" + port + "-" + host}
	for i := len(paths) - 1; i > 0; i-- {
		if _, err := os.Stat(paths[i]); err == nil {
			paths = paths[i:]
			break
		}
	}
	for ; ; paths = paths[1:] {
		dir, err := statedir.Open(paths[0], n.identifyCluster)
		if !errors.Is(err, statedir.ErrInUse) || len(paths) == 1 {
			return dir, err
		}
		if err := statedir.Copy(paths[0], paths[1]); err != nil {
			return nil, fmt.Errorf("copy %s, which another node uses: %w", paths[0], err)
		}
	}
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
