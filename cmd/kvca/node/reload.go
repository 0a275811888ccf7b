package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/signal"
	"reflect"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster/fleetsync"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/filewatch"
	"kvca/proxy/backend"
	"kvca/proxy/tenant"
)

// reloader reads the configuration again on SIGHUP and when its file changes, and applies the
// changes to the running node.
type reloader struct {
	node    *Node
	from    *config.Sources // nil without Node.EnableReload
	level   *slog.LevelVar  // likewise
	reloads *prometheus.CounterVec
	// result is the result of the last reload, and nil before the first.
	result atomic.Pointer[error]
	// pending are the edits that wait for a restart, or nil. They belong to reloadLoop.
	pending *config.RestartError
}

// retryReloadEvery is how often a file with errors is tried again. The error may be in another file
// that it names.
const retryReloadEvery = 5 * time.Second

// errStopped is for settings that come while the node stops. Nothing is wrong with them, so it is
// not reported.
var errStopped = errors.New("the node has stopped")

func (r *reloader) reload() (config.Changes, error) { return r.reloadFrom(r.from.WithFileRead()) }

// reloadFrom applies an edit of the file as a whole, or not at all, since its changes may depend on
// each other. An edit that needs a restart waits for one, and blocks no later edit. The error then
// still names it, along with the changes that were applied.
func (r *reloader) reloadFrom(src config.Sources) (config.Changes, error) {
	changes, err := r.load(src)
	pending, needsRestart := errors.AsType[*config.RestartError](err)
	if !needsRestart {
		if err == nil {
			r.pending = nil
		}
		return changes, err
	}
	if earlier := r.pending.StillIn(pending); earlier != nil {
		if changes, err = r.load(src.Without(earlier, r.node.current.Load())); err == nil {
			pending = earlier
		}
	}
	r.pending = pending
	return changes, pending
}

// load applies all changes, or none if one is invalid or needs a restart.
func (r *reloader) load(src config.Sources) (config.Changes, error) {
	read, err := config.Load(src)
	if err != nil {
		return nil, err
	}
	changes, err := r.change(read.AfterReloadOf)
	if err == nil {
		read.LogVariables(r.node.log)
	}
	if len(changes) > 0 && r.node.learner != nil {
		r.node.learner.sync.Reapply()
	}
	return changes, err
}

// change puts in effect the settings that derive makes of the running ones. Reloads and a peer's
// settings are serialized in it.
func (r *reloader) change(derive func(running *config.Settings) (*config.Settings, error)) (config.Changes, error) {
	r.node.applying.Lock()
	defer r.node.applying.Unlock()
	if r.node.isClosed {
		return nil, errStopped
	}
	was := r.node.current.Load()
	next, err := derive(was)
	if err != nil {
		return nil, err
	}
	changes, err := was.Changes(next)
	switch {
	case err != nil:
		return nil, err
	case len(changes) > 0:
		return changes, r.apply(was, next, changes)
	}
	// A value may have become the node's own, or another peer's.
	r.node.current.Store(was.WithOriginsOf(next))
	return nil, nil
}

// apply switches to next. Steps that can fail with valid settings come first, so that an error
// changes nothing.
func (r *reloader) apply(was, next *config.Settings, changes config.Changes) error {
	if err := r.checkBackends(was.Backends, next.Backends); err != nil {
		return next.FaultOf("backend", err)
	}
	if err := r.applyFiles(next, changes); err != nil {
		return err
	}
	if changes.Touches("join") {
		if err := r.node.peers.SetJoin(next.Cluster.Join); err != nil {
			return next.FaultOf("join", err)
		}
	}
	r.node.services.Queue.Reconfigure(next.Access.Queue)
	inForce, leader := next.Proxy, ""
	inForce.MaxActive, leader = r.node.leadingMaxActive(inForce.MaxActive)
	if err := r.node.proxy.Reconfigure(inForce); err != nil {
		return err
	}
	if err := r.node.router.SetPolicies(next.Router.Policy, next.Router.Policies); err != nil {
		return err
	}
	r.applyBackends(was.Backends, next.Backends)
	r.node.router.SetMaxPrefill(next.Router.Split.MaxPrefill)
	if r.level != nil {
		r.level.Set(next.LogLevel)
	}
	r.node.current.Store(next)
	next.WarnIfFileGrew(was, r.node.log)
	if changes.Touches("max-active") && inForce.MaxActive != next.Proxy.MaxActive {
		r.node.log.Info("reload: max_active takes effect once the cluster's primary has it too", "node", leader, "in_force", config.FormatMaxActive(inForce.MaxActive))
	}
	return nil
}

// applyFiles switches to another keys file and access log, or to neither if one can't be opened.
func (r *reloader) applyFiles(next *config.Settings, changes config.Changes) (err error) {
	var tenants *tenant.Directory
	if changes.Touches("keys-file") {
		if tenants, err = tenant.Open(next.Access.KeysFile, r.node.log); err != nil {
			return next.FaultOf("keys_file", err)
		}
	}
	if changes.Touches("access-log") {
		if err = r.node.applyAccessLog(next.Telemetry.AccessLog); err != nil {
			return next.FaultOf("access_log", err)
		}
	}
	if tenants != nil {
		r.node.keys.directory.SwitchTo(tenants)
	}
	return nil
}

// listenForReloads returns the loop that reloads, which must be run. From its return on, a SIGHUP
// does not end the process.
func (r *reloader) listenForReloads(ctx context.Context) (loop func()) {
	if r.from == nil {
		return func() {}
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP)
	return func() { r.reloadLoop(ctx, signals) }
}

// reloadLoop reloads on a signal and when the configuration file changes, until ctx ends.
func (r *reloader) reloadLoop(ctx context.Context, signals chan os.Signal) {
	defer signal.Stop(signals)
	tick := time.NewTicker(filewatch.Interval)
	defer tick.Stop()
	retry := time.NewTicker(retryReloadEvery)
	defer retry.Stop()
	seen, lastRead := filewatch.StampOf(r.from.File), r.from.WithFileRead()
	for {
		select {
		case <-ctx.Done():
			return
		case <-signals:
			seen = filewatch.StampOf(r.from.File)
			for _, read := range r.node.files.onHangup {
				if err := read(); err != nil {
					r.node.log.Error("reload: a file is invalid; the previous version stays active", "error", err)
				}
			}
			r.reloadLogged("signal")
		case <-tick.C:
			if filewatch.StampOf(r.from.File).Equal(seen) {
				continue
			}
			if read, stamp, isWhole := lastRead.ReadChanged(ctx); isWhole {
				seen, lastRead = stamp, read
				list, err := r.reloadFrom(read)
				r.reportReload("file changed", list, err)
			}
		case <-retry.C:
			if _, hasFaults := errors.AsType[config.Faults](r.lastReloadError()); hasFaults && filewatch.StampOf(r.from.File).Equal(seen) {
				r.retryReload()
			}
		}
	}
}

// lastReloadError returns why the last reload has failed, or nil.
func (r *reloader) lastReloadError() error {
	if err := r.result.Load(); err != nil {
		return *err
	}
	return nil
}

// retryReload repeats a reload that has failed, and reports only a different result.
func (r *reloader) retryReload() {
	list, err := r.reload()
	if err == nil || err.Error() != r.lastReloadError().Error() {
		r.reportReload("retry", list, err)
	}
}

func (r *reloader) reloadLogged(why string) {
	list, err := r.reload()
	r.reportReload(why, list, err)
}

// reportReload passes the result of a reload to status, the log and the metrics.
func (r *reloader) reportReload(why string, list config.Changes, err error) {
	if errors.Is(err, errStopped) {
		return
	}
	r.result.Store(&err)
	switch {
	case err == nil && len(list) == 0:
		r.node.log.Info("reload: nothing has changed", "why", why)
	case len(list) == 0 || err != nil && !errors.As(err, new(*config.RestartError)):
		r.node.log.Error("reload: refused; settings are unchanged", "why", why, "error", err)
		r.reloads.WithLabelValues("error").Inc()
		return
	default:
		r.node.log.Info("reload: in force", "why", why, "changes", list.String())
	}
	r.reloads.WithLabelValues("ok").Inc()
}

// byID indexes backends by ID.
func byID(list []backend.Config) map[string]backend.Config {
	index := make(map[string]backend.Config, len(list))
	for _, c := range list {
		index[c.ID] = c
	}
	return index
}

// checkBackends rejects a new backend whose ID belongs to a discovery source, or to another server
// that was added by command. One that was learned from a peer is allowed, since that peer has only
// read the same change sooner.
func (r *reloader) checkBackends(were, next []backend.Config) error {
	was := byID(were)
	for _, c := range next {
		_, isOwn := was[c.ID]
		switch b := r.node.pool.Get(c.ID); {
		case isOwn, b == nil, b.Config().Learned:
		case r.node.discovery.Manages(c.ID):
			return fmt.Errorf("%s comes from --discover already: leave it out of this file", c.ID)
		case b.Config().Address() != c.Address():
			return fmt.Errorf("%s was added by an admin command as %s, and is %s here: want that URL, or another id", c.ID, b.Config().URL, c.URL)
		}
	}
	return nil
}

// applyBackends adds and changes backends, and then removes those that they replace.
func (r *reloader) applyBackends(were, next []backend.Config) {
	was, now := byID(were), byID(next)
	for _, c := range next {
		old, wasListed := was[c.ID]
		// A listed backend that the pool lacks was removed by command. It comes back only if the
		// file has changed it by more than a running backend can take in place (Tunable), as by a
		// new address.
		staysRemoved := wasListed && r.node.pool.Get(c.ID) == nil && old.Tunable(c)
		if !staysRemoved && !reflect.DeepEqual(old, c) {
			r.endAddition(c.ID)
			r.logBackendError(r.putBackend(c))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(was)) {
		if _, stays := now[id]; !stays && r.node.pool.Get(id) != nil {
			r.endAddition(id)
			r.logBackendError(r.node.pool.Remove(id))
		}
	}
}

// putBackend makes the pool have a backend as the file lists it. A running one changes in place,
// and keeps its drain and what is known about its cache, even if it was added by command. Where
// that is impossible, such as for a new address, it is removed and added.
func (r *reloader) putBackend(c backend.Config) error {
	if b := r.node.pool.Get(c.ID); b != nil {
		if b.Config().Tunable(c) {
			return r.node.pool.Change(c)
		}
		r.logBackendError(r.node.pool.Drop(c.ID))
	}
	if r.node.peers != nil {
		r.node.peers.EndRemoval(c.ID)
	}
	return r.node.pool.Add(c)
}

// applyListed makes a backend what the files say, once a command for it has ended. One that they
// don't list becomes a learned one.
func (r *reloader) applyListed(id string) error {
	n := r.node
	n.applying.Lock() // or else a reload that lists the backend may be half done
	defer n.applying.Unlock()
	running := n.pool.Get(id)
	if c, isListed := byID(n.current.Load().Backends)[id]; isListed {
		if running != nil && reflect.DeepEqual(running.Config(), c) {
			return nil
		}
		return r.putBackend(c)
	}
	if running == nil || n.discovery.Manages(id) {
		return nil
	}
	if _, isDiscovered := byID(n.discovery.Listed())[id]; !isDiscovered {
		return n.pool.MarkLearned(id)
	}
	defer n.discovery.Reconcile() // it takes over no backend, and adds one that is missing
	return n.pool.Drop(id)
}

// announceListed tells the cluster which backends the node's flags and files list.
func (n *Node) announceListed() {
	var list []fleetsync.Backend
	for _, c := range slices.Concat(n.discovery.Listed(), n.current.Load().Backends) {
		list = append(list, toPeer(&c))
	}
	n.peers.SetListed(list)
}

// endAddition leaves a backend that was added by command to the files. Otherwise a node that
// restarts would take the command's version from its peers.
func (r *reloader) endAddition(id string) {
	if r.node.peers != nil {
		r.node.peers.EndAddition(id)
	}
}

// logBackendError logs a backend change that lost a race with the admin API or a peer.
func (r *reloader) logBackendError(err error) {
	if err != nil {
		r.node.log.Warn("reload: cannot apply a backend's settings", "error", err)
	}
}
