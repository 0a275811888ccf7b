package node

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/wire"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/timing"
	"kvca/proxy/backend"
	"kvca/proxy/request/intake"
	"kvca/state"
)

// EnableReload makes the node load src again on SIGHUP and when its file changes. A reload
// sets level to the configured log level. Call it before Run.
func (n *Node) EnableReload(src config.Sources, level *slog.LevelVar) {
	n.reloader.from = &src
	n.reloader.level = level
}

// Run serves until ctx ends, then drains and closes the node. It returns nil even if the drain
// timed out.
func (n *Node) Run(ctx context.Context) error {
	background, stop := context.WithCancel(context.WithoutCancel(ctx))
	var work sync.WaitGroup
	defer work.Wait()
	defer stop()
	defer n.Close()
	for _, e := range n.engines {
		work.Go(func() { e.serve(background, n.log) })
	}
	if err := n.addBackends(); err != nil {
		return err
	}
	work.Go(func() { n.router.Run(background) })
	work.Go(func() { n.kv.run(background) })
	work.Go(func() { n.observers.history.Run(background) })
	work.Go(n.reloader.listenForReloads(background))
	work.Go(func() { n.diagnose(background) })
	work.Go(func() { n.watchEngineState(background) })
	if n.discovery != nil {
		work.Go(func() { n.discovery.Run(background) })
	}
	work.Go(func() { n.keys.run(background) })
	work.Go(func() { n.warnQueueProblem(background) })
	work.Go(func() { n.proxy.RunFairness(background, n.peersAreFair) })
	for _, follow := range n.files.watchers {
		work.Go(func() { follow(background) })
	}
	if n.peers != nil {
		n.reporter.publish(false) // the first link must find the settings
		work.Go(func() { n.failed <- n.peers.run(background) })
		work.Go(func() { n.learner.sync.Run(background) })
		work.Go(func() { n.reportReadiness(background) })
		work.Go(func() { n.reporter.compareWithPeers(background) })
		work.Go(func() { n.fetchStateOfNewPeers(background) })
		n.awaitPeers(ctx)
		n.proxy.FetchEngineState(ctx, n.peers.traffic.AskEngineState)
		// Only now does the node know whether its --max-active is the cluster's.
		n.reporter.publish(false)
		work.Go(func() { n.followMaxActive(background) })
	}
	n.keys.Start()
	close(n.peersKnown)
	if n.discovery != nil {
		n.awaitDiscovery(ctx)
	}
	n.openClients(ctx)
	if n.settings.Access.ListenWhenReady {
		work.Go(func() { n.listenWhileReady(background) })
	}
	if n.picker != nil {
		work.Go(n.servePicker)
	}
	n.log.Info("serving", "clients", n.ClientURL(), "admin", n.AdminURL(), "node", n.settings.Proxy.Node,
		"cluster", n.settings.Proxy.Cluster, "gossip", n.GossipAddress(), "backends", len(n.pool.All()), "version", n.settings.Proxy.Version)
	select {
	case err := <-n.failed:
		return err
	case <-ctx.Done():
		n.drain(n.failed)
		return nil
	}
}

// diagnose logs the node's findings until ctx ends.
func (n *Node) diagnose(ctx context.Context) {
	if n.peers == nil {
		n.proxy.Diagnose(ctx, n.locations, nil)
		return
	}
	n.proxy.Diagnose(ctx, n.locations, n.peers.traffic.Asker(wire.BackendFigures))
}

// watchEngineState looks for engines that have lost adapters or weights, until ctx ends.
func (n *Node) watchEngineState(ctx context.Context) {
	if n.peers == nil {
		n.proxy.WatchEngineState(ctx, nil)
		return
	}
	n.proxy.WatchEngineState(ctx, n.peers.traffic.AskEngineState)
}

// fetchStateGap is the least time between two queries that new links cause, since many come up
// together.
const fetchStateGap = 250 * time.Millisecond

// fetchStateOfNewPeers asks for the updates of weights when a link comes up, until ctx ends. This
// node may have been cut off, or have started before it was found.
func (n *Node) fetchStateOfNewPeers(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.peers.traffic.Linked():
			n.proxy.FetchEngineState(ctx, n.peers.traffic.AskEngineState)
			timing.Sleep(ctx, fetchStateGap)
		}
	}
}

// addBackends makes the backends known before the first client is served.
func (n *Node) addBackends() error {
	list := slices.Concat(n.settings.Backends, n.SimulatedBackends())
	if err := n.pool.AddAll(list); err != nil {
		return err
	}
	if len(list) == 0 && n.discovery == nil && !(n.peers != nil && n.settings.LearnsBackends()) {
		n.log.Warn("no backends: add some with --backend, --discover or --simulate, or by POST " + n.AdminURL() + "/backends")
	}
	return nil
}

// openClients begins to serve clients.
func (n *Node) openClients(ctx context.Context) {
	if n.peers != nil {
		n.reporter.publish(true) // what discovery has found in files
		// An operator may have drained or removed a backend that discovery has only just found.
		ctx, cancel := context.WithTimeout(ctx, peersTimeout)
		defer cancel()
		n.peers.ApplyPeers(ctx)
		n.useLeadingMaxActive()
		defer n.peers.FleetChanged() // the node's list counts from here on
	} else {
		n.drains.apply(n.pool)
	}
	close(n.started)
	n.listeners.byFlag("listen").startup.open(withHealth(n.proxy, n.health, n.proxy.AnswersHealth))
	if l := n.listeners.byFlag("trusted-listen"); l != nil {
		l.startup.open(withHealth(n.proxy.Trusted(), n.health, n.proxy.AnswersHealth))
	}
}

// Close stops the node without draining. Run calls it itself.
func (n *Node) Close() {
	n.close.Do(func() {
		for _, l := range n.listeners.all {
			l.close()
		}
		if n.picker != nil {
			n.picker.close()
		}
		if n.proxy != nil {
			n.proxy.CutSockets()
		}
		for _, l := range n.listeners.all {
			l.handlers.wait(handlerGrace)
		}
		if n.kv.tokens != nil {
			n.kv.tokens.Close()
		}
		if n.pool != nil {
			n.pool.Close()
		}
		if n.peers != nil {
			n.peers.close()
		}
		for _, e := range n.engines {
			e.close()
		}
		n.applying.Lock() // a reload in progress could open another access log
		n.isClosed = true
		n.applying.Unlock()
		if n.state != nil {
			n.state.Close()
		}
		n.observers.close()
		n.resolver.Close()
	})
}

// checkQueueEvery is how soon a reload of the keys file or of --max-active is noticed.
const checkQueueEvery = 5 * time.Second

// warnQueueProblem warns whenever the tenants' reserves, the capacity on the engines that the keys
// file keeps for them, lose their effect. It runs until ctx ends.
func (n *Node) warnQueueProblem(ctx context.Context) {
	warned := ""
	for {
		problem := n.proxy.QueueProblem()
		if problem != "" && problem != warned {
			n.log.Warn("keys file has reserves that can't be guaranteed", "reason", problem)
		}
		warned = problem
		if !timing.Sleep(ctx, checkQueueEvery) {
			return
		}
	}
}

const (
	// peerFleetsTimeout bounds a starting node's wait for its peers' lists of backends.
	peerFleetsTimeout = 5 * time.Second
	// firstCheckTimeout bounds its wait for the first health checks of discovered backends.
	firstCheckTimeout = 3 * time.Second
	startupPoll       = 10 * time.Millisecond
	readinessPoll     = 250 * time.Millisecond
)

// Values of a backend's health.
const (
	healthStarting  = "starting"
	healthHealthy   = "healthy"
	healthUnhealthy = "unhealthy"
	healthDraining  = "draining"
)

// awaitDiscovery waits until the first backends are found, or borrowed from peers, and checked.
// Clients are held meanwhile: a restarted container gets requests before it is ready.
func (n *Node) awaitDiscovery(ctx context.Context) {
	pollUntil(ctx, peerFleetsTimeout, func() bool {
		if !n.discovery.Ready() {
			return false
		}
		if n.peers == nil || !slices.ContainsFunc(n.discovery.Status(), func(s state.SourceStatus) bool { return s.Backends == 0 }) {
			return true
		}
		_, complete := n.peers.PeerFleets()
		return complete
	})
	n.discovery.Reconcile()
	pollUntil(ctx, firstCheckTimeout, func() bool {
		return !slices.ContainsFunc(n.pool.Backends(), func(b *backend.Backend) bool { return b.Health() == healthStarting })
	})
}

func pollUntil(ctx context.Context, limit time.Duration, done func() bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for ctx.Err() == nil && !done() {
		timing.Sleep(ctx, startupPoll)
	}
}

// Fixed shutdown timeouts: for the errors of requests that are aborted, for handlers whose
// connections were closed, for admin requests, and for leaving the cluster.
const (
	cutGrace     = time.Second
	handlerGrace = 5 * time.Second
	adminGrace   = time.Second
	leaveGrace   = 2 * time.Second
)

// firstRequestGrace is for the first request of an accepted connection. Some are opened ahead of
// need.
const firstRequestGrace = 3 * time.Second

// drain fails readiness, waits for load balancers to notice, lets requests finish or aborts them,
// and leaves the cluster. The admin API stays up until the end.
func (n *Node) drain(failed <-chan error) {
	n.draining.Store(true)
	n.proxy.ReleaseWaiters()
	s := n.current.Load()
	n.log.Info("draining", "delay", s.DrainDelay, "timeout", s.DrainTimeout, "in_flight", n.proxy.InFlight())
	if s.DrainDelay > 0 {
		select {
		case <-time.After(s.DrainDelay):
		case <-failed: // a listener failed, so there is no point in waiting
		}
	}
	n.drainClients(s.DrainTimeout)
	if n.peers != nil {
		n.peers.leave()
	}
	_ = shutdown(n.listeners.byFlag("admin").server, adminGrace) // Close aborts what is left
	n.log.Info("drained")
}

// drainClients shuts down all client listeners in parallel and aborts requests after limit. It also
// waits for handlers, because Server.Shutdown ignores WebSockets.
func (n *Node) drainClients(limit time.Duration) {
	end := time.Now().Add(limit)
	var ending sync.WaitGroup
	if n.picker != nil {
		ending.Go(func() { n.drainPicker(limit) })
	}
	for _, l := range n.listeners.all {
		if l.flag == "admin" {
			continue
		}
		ending.Go(func() {
			l.stopAccepting(min(limit, firstRequestGrace))
			err := shutdown(l.server, time.Until(end))
			if err == nil && l.handlers.wait(time.Until(end)) {
				return
			}
			n.log.Warn("requests disconnected", "listener", l.flag, "in_flight", n.proxy.InFlight(), "timeout", limit)
			n.proxy.CutSockets()
			l.cutRequests(intake.ErrShuttingDown)
			_ = shutdown(l.server, cutGrace) // Close aborts what is left
			l.server.Close()
			l.handlers.wait(handlerGrace)
		})
	}
	ending.Wait()
}

// stopAccepting closes the port, and waits up to limit until each accepted connection has brought a
// request. Server.Shutdown drops a request that it reads, and a balancer without health checks
// sends requests until the very end.
func (l *listener) stopAccepting(limit time.Duration) {
	finishHandshakes(l.port)
	l.Listener.Close()
	<-l.served
	pollUntil(context.Background(), limit, func() bool { return l.Unused() == 0 })
}

func shutdown(s *http.Server, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return s.Shutdown(ctx)
}

// closeConnectionsWhen makes a handler whose HTTP/1 responses end their connections while draining
// is set. A TCP balancer moves only new connections, and a request on a kept one is lost if the
// server closes it at that moment.
func closeConnectionsWhen(draining *atomic.Bool, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 1 && draining.Load() {
			w.Header().Set("Connection", "close")
		}
		h.ServeHTTP(w, r)
	})
}

// inFlight counts running handlers. net/http waits only for connections, but handlers outlive a
// closed connection and still use the node's parts.
type inFlight struct{ running atomic.Int64 }

// track makes a handler that counts its requests.
func (v *inFlight) track(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v.running.Add(1)
		defer v.running.Add(-1)
		h.ServeHTTP(w, r)
	})
}

// wait reports whether all handlers returned within limit. It polls, as Server.Shutdown does, so
// that requests take no lock.
func (v *inFlight) wait(limit time.Duration) bool {
	returned := func() bool { return v.running.Load() == 0 }
	pollUntil(context.Background(), limit, returned)
	return returned()
}
