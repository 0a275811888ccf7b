package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"kvca/cmd/kvca/config"
	"kvca/proxy/filewatch"
	"kvca/proxy/tenant"
)

// retryReloadEvery is how often a file with faults is tried again. The fault may be in another file that it names.
const retryReloadEvery = 5 * time.Second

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
	return list, n.apply(next, list)
}

// apply switches to next. Steps that can fail with valid settings come first, so that an error changes nothing.
func (n *Node) apply(next *config.Settings, changes config.Changes) error {
	n.applying.Lock()
	defer n.applying.Unlock()
	if n.isClosed {
		return errors.New("the node has stopped")
	}
	was := n.current.Load()
	if err := n.checkBackends(was.Backends, next.Backends); err != nil {
		return next.FaultOf("backend", err)
	}
	if err := n.applyFiles(next, changes); err != nil {
		return err
	}
	n.services.Queue.Reconfigure(next.Access.Queue)
	inForce, leader := next.Proxy, ""
	inForce.MaxActive, leader = n.leadingMaxActive(inForce.MaxActive)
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
	if changes.Touches("max-active") && inForce.MaxActive != next.Proxy.MaxActive {
		n.log.Info("reload: max_active takes effect once the node that has run longest has it too", "node", leader, "in_force", config.FormatMaxActive(inForce.MaxActive))
	}
	return nil
}

// applyFiles switches to another keys file and access log, or to neither if one can't be opened.
func (n *Node) applyFiles(next *config.Settings, changes config.Changes) (err error) {
	var tenants *tenant.Directory
	if changes.Touches("keys-file") {
		if tenants, err = tenant.Open(next.Access.KeysFile, n.log); err != nil {
			return next.FaultOf("keys_file", err)
		}
	}
	if changes.Touches("access-log") {
		if err = n.applyAccessLog(next.Telemetry.AccessLog); err != nil {
			return next.FaultOf("access_log", err)
		}
	}
	if tenants == nil {
		return nil
	}
	return n.switchTenants(tenants)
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
	retry := time.NewTicker(retryReloadEvery)
	defer retry.Stop()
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
		case <-retry.C:
			if _, hasFaults := errors.AsType[config.Faults](n.lastReloadError()); hasFaults && filewatch.StampOf(n.reloadFrom.File).Equal(seen) {
				n.retryReload()
			}
		}
	}
}

// lastReloadError returns why the last reload has failed, or nil.
func (n *Node) lastReloadError() error {
	if err := n.reloadError.Load(); err != nil {
		return *err
	}
	return nil
}

// retryReload repeats a reload that has failed, and reports only another result.
func (n *Node) retryReload() {
	list, err := n.reload()
	if err == nil || err.Error() != n.lastReloadError().Error() {
		n.reportReload("retry", list, err)
	}
}

func (n *Node) reloadLogged(why string) {
	list, err := n.reload()
	n.reportReload(why, list, err)
}

// reportReload passes the result of a reload to status, the log and the metrics.
func (n *Node) reportReload(why string, list config.Changes, err error) {
	n.reloadError.Store(&err)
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
