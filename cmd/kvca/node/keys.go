package node

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"kvca/cmd/kvca/node/keysync"
	"kvca/internal/document"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/tenant"
	"kvca/state/keyring"
)

// apiKeys connects a node's keys file, its keyring and the directory that checks requests. It
// implements settingsync.Keys.
type apiKeys struct {
	*keysync.Service
	node      *Node
	directory *tenant.Directory
	// isRequired is set with the node's first tenants, from a file, a peer or the state directory.
	// Until then clients need no key.
	isRequired atomic.Bool
	// using orders the changes of the directory's tenants.
	using sync.Mutex
}

// openKeys reads the state directory and the keys file that the node starts with.
func (n *Node) openKeys() (err error) {
	s := n.settings
	k := &apiKeys{node: n, directory: tenant.NewDirectory(n.log)}
	k.Service, err = keysync.New(keysync.Config{
		Node: s.Proxy.Node, Secret: n.reporter.digestSecret(), State: n.state, IsSeparate: s.MeansToDiffer(),
		Shares: !s.MeansToDiffer() && !s.Cluster.AgentsOnly,
		Apply:  k.apply, Now: clockOf(n.network), Logger: n.log,
	}, s.Access.KeysFile != "")
	if err != nil {
		return fmt.Errorf("--state-dir: %w", err)
	}
	k.directory.Share(n.reporter.digestSecret(), k.ReadFile)
	n.keys = k
	n.files.onHangup = append(n.files.onHangup, k.directory.Reload)
	if s.Access.KeysFile != "" {
		file, err := tenant.Open(s.Access.KeysFile, n.log)
		if err != nil {
			return fmt.Errorf("--keys-file: %w", err)
		}
		k.directory.SwitchTo(file)
	}
	k.Commit()
	if k.isRequired.Load() {
		n.services.Tenants = k.directory
		n.logKeysState()
	}
	return nil
}

// logKeysState says where a node that starts with keys keeps them.
func (n *Node) logKeysState() {
	switch {
	case n.state == nil:
		n.log.Warn("the node has no state directory, so it forgets revoked keys when it stops: set --state-dir")
	case n.settings.Access.KeysFile == "":
		n.log.Info("clients need the API keys that the state directory has; to turn authentication off, stop all nodes and delete their state directories",
			"state_dir", n.state.Path(""))
	default:
		n.log.Info("the node keeps the cluster's keys in its state directory", "state_dir", n.state.Path(""))
	}
}

// tenants returns nil while the node checks no keys.
func (n *Node) tenants() *tenant.Directory {
	if n.keys.isRequired.Load() {
		return n.keys.directory
	}
	return nil
}

// apply is keysync.Config.Apply.
func (k *apiKeys) apply(c keyring.Contents) error {
	k.using.Lock()
	defer k.using.Unlock()
	return k.afterUse(k.directory.Use(c))
}

// afterUse logs and returns the error of a change of the directory's tenants.
func (k *apiKeys) afterUse(err error) error {
	n := k.node
	if err != nil {
		n.log.Error("some of the cluster's tenants or keys can't be used on this node", "error", err)
	}
	if !k.isRequired.Load() {
		if n.proxy != nil { // or else openKeys passes the directory on
			n.proxy.RequireKeys(k.directory)
		}
		k.directory.Register(n.metrics)
		k.isRequired.Store(true)
	}
	return err
}

// run follows the keys file and the peers until ctx ends.
func (k *apiKeys) run(ctx context.Context) {
	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() { k.directory.WatchKeys(ctx, k.node.proxy.RecheckKeys) })
	work.Go(func() { k.directory.Run(ctx) })
	k.Run(ctx)
}

// faults returns what is wrong with the node's keyring, for the findings of all nodes.
func (k *apiKeys) faults() (f backendstats.KeyFaults) {
	found := k.Faults()
	if found.Unusable != nil {
		f.Unusable = firstLine(found.Unusable)
	}
	if found.Unsaved != nil {
		f.Unsaved = firstLine(found.Unsaved)
	}
	f.StillValid, f.StillRevoked, f.OtherTenants = k.nameKeys(found.ValidKeys), k.nameKeys(found.RevokedKeys), document.JoinNames(found.Tenants)
	return f
}

// nameKeys lists the first fingerprints of some keys, or returns "" for none.
func (k *apiKeys) nameKeys(hashes []string) string {
	names := make([]string, len(hashes))
	for i, hash := range hashes {
		names[i] = tenant.FingerprintOf(hash, k.node.reporter.digestSecret())
	}
	return document.JoinNames(names)
}
