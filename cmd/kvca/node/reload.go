package node

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/signal"
	"reflect"
	"slices"
	"syscall"
	"time"

	"kvca/cmd/kvca/config"
	"kvca/proxy/backend"
	"kvca/proxy/filewatch"
)

// EnableReload makes the node load src again on SIGHUP and when its file changes. A reload
// sets level to the configured log level. Call it before Run.
func (n *Node) EnableReload(src config.Sources, level *slog.LevelVar) {
	n.reloadFrom, n.level = &src, level
}

// reload loads the settings and applies all changes, or none if one is invalid or needs a restart.
func (n *Node) reload() (config.Changes, error) {
	next, err := config.Load(*n.reloadFrom)
	if err != nil {
		return nil, err
	}
	list, err := n.current.Load().Changes(next)
	if err != nil || len(list) == 0 {
		return nil, err
	}
	return list, n.apply(next)
}

// apply switches to next. Steps that can fail come first, so that an error changes nothing.
func (n *Node) apply(next *config.Settings) error {
	n.applying.Lock()
	defer n.applying.Unlock()
	was := n.current.Load()
	if err := n.checkBackends(was.Backends, next.Backends); err != nil {
		return err
	}
	inForce := next.Proxy
	inForce.MaxActive, _ = n.leadingMaxActive(inForce.MaxActive)
	if err := n.proxy.Reconfigure(inForce); err != nil {
		return err
	}
	if err := n.router.SetPolicies(next.Router.Policy, next.Router.Policies); err != nil {
		return err
	}
	n.applyBackends(was.Backends, next.Backends)
	n.level.Set(next.LogLevel)
	n.current.Store(next)
	next.WarnIfFileGrew(was, n.log)
	return nil
}

// byID indexes backends by ID.
func byID(list []backend.Config) map[string]backend.Config {
	index := make(map[string]backend.Config, len(list))
	for _, c := range list {
		index[c.ID] = c
	}
	return index
}

// checkBackends refuses new backends whose IDs are already in the pool. One that was learned from a peer
// is no obstacle: that peer has only read the same change sooner.
func (n *Node) checkBackends(were, next []backend.Config) error {
	was := byID(were)
	for _, c := range next {
		if _, own := was[c.ID]; own {
			continue
		}
		if b := n.pool.Get(c.ID); b != nil && !b.Config().Learned {
			return fmt.Errorf("backend: %s was already added by the admin API or by discovery: remove it there first, or leave it out", c.ID)
		}
	}
	return nil
}

// applyBackends adds and changes backends, and then removes those that they replace. One that can't change
// in place, such as for a new address, is removed and added.
func (n *Node) applyBackends(were, next []backend.Config) {
	was, now := byID(were), byID(next)
	for _, c := range next {
		switch old, known := was[c.ID]; {
		case !known || !old.Tunable(c):
			if known {
				n.logBackendError(n.pool.Remove(c.ID))
			}
			if n.peers != nil {
				n.peers.EndRemoval(c.ID)
				_ = n.pool.Forget(c.ID) // it fails unless the backend was learned
			}
			n.logBackendError(n.pool.Add(c))
		case !reflect.DeepEqual(old, c):
			n.logBackendError(n.pool.Change(c))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(was)) {
		if _, stays := now[id]; !stays {
			n.logBackendError(n.pool.Remove(id))
		}
	}
}

// logBackendError logs a backend change that lost a race with the admin API or a peer.
func (n *Node) logBackendError(err error) {
	if err != nil {
		n.log.Warn("reload: cannot apply a backend's settings", "error", err)
	}
}

// listenForReloads returns the loop that reloads, which must be run. From its return on, a SIGHUP does not end the process.
func (n *Node) listenForReloads(ctx context.Context) (loop func()) {
	if n.reloadFrom == nil {
		return func() {}
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP)
	return func() { n.reloadLoop(ctx, signals) }
}

// reloadLoop reloads on a signal and when the configuration file changes, until ctx ends.
func (n *Node) reloadLoop(ctx context.Context, signals chan os.Signal) {
	defer signal.Stop(signals)
	tick := time.NewTicker(filewatch.Interval)
	defer tick.Stop()
	seen := filewatch.StampOf(n.reloadFrom.File)
	for {
		select {
		case <-ctx.Done():
			return
		case <-signals:
			seen = filewatch.StampOf(n.reloadFrom.File)
			for _, read := range n.onHangup {
				if err := read(); err != nil {
					n.log.Error("reload: a file is invalid; the previous version stays in force", "error", err)
				}
			}
			n.reloadLogged("signal")
		case <-tick.C:
			if now := filewatch.StampOf(n.reloadFrom.File); !now.Equal(seen) && now.Settled(ctx, n.reloadFrom.File) {
				seen = now
				n.reloadLogged("file changed")
			}
		}
	}
}

func (n *Node) reloadLogged(why string) {
	list, err := n.reload()
	n.reloadRefused.Store(err != nil)
	switch {
	case err == nil && len(list) == 0:
		n.log.Info("reload: nothing has changed", "why", why)
	case err != nil:
		n.log.Error("reload: refused; settings are unchanged", "why", why, "error", err)
		n.reloads.WithLabelValues("error").Inc()
		return
	default:
		n.log.Info("reload: in force", "why", why, "changes", list.String())
	}
	n.reloads.WithLabelValues("ok").Inc()
}

// refusedFiles returns the flags whose files have changes that are not in force.
func (n *Node) refusedFiles() (flags []string) {
	if n.reloadRefused.Load() {
		flags = append(flags, "--config")
	}
	if n.tenants != nil && n.tenants.HasFaults() {
		flags = append(flags, "--keys-file")
	}
	for _, file := range n.secretFiles {
		if file.refused() {
			flags = append(flags, "--"+file.flag)
		}
	}
	slices.Sort(flags)
	return slices.Compact(flags) // two listeners may share a certificate
}

// secretFile is the file of a flag. refused reports whether its latest version is not in force.
type secretFile struct {
	flag    string
	refused func() bool
}

// followFile passes a secret file's content to apply, and again on each change while the node runs.
// Only an error with the first content is returned; later ones are logged.
func (n *Node) followFile(flag, path string, apply func(content []byte) error) error {
	w := filewatch.New(config.MaxKeyBytes, path)
	contents, err := w.Read()
	if err != nil {
		return fmt.Errorf("--%s: %w", flag, err)
	}
	if err := apply(contents[0]); err != nil {
		return fmt.Errorf("--%s: read %s: %w", flag, path, err)
	}
	n.secretFiles = append(n.secretFiles, secretFile{flag, w.Refused})
	n.fileWatchers = append(n.fileWatchers, func(ctx context.Context) {
		w.Run(ctx, n.log, func(contents [][]byte) error { return apply(contents[0]) })
	})
	return nil
}
