package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/internal/timing"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/booking"
	"kvca/proxy/request/prompt"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/plan"
	"kvca/router/queue"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

// Sessions returns the state of the models' sessions.
func (p *Proxy) Sessions() clusterstatus.SessionsStatus { return p.statusSources().Sessions() }

func (p *Proxy) statusSources() *clusterstatus.Sources {
	cfg := p.config()
	return &clusterstatus.Sources{
		Pool: p.env.Pool, Router: p.env.Router, Waiting: p.env.Waiting, Stats: p.backendStats, Queue: p.env.Queue, Roster: p.env.Roster(),
		ShareCaches: p.config().ShareCaches,
		MaxActive:   p.env.Waiting.MaxActive(), TimePerToken: cfg.TimePerToken, SessionWait: cfg.SessionWait, Shares: cfg.Shares(),
		DefaultClass: booking.DefaultClass, OverloadAdvice: p.overloadAdvice, Accounts: p.env.Accounts, Allows: p.env.Allows,
		KeepsStreamOptions: cfg.KeepStreamOptions,
	}
}

func (p *Proxy) statusNotes() clusterstatus.Notes {
	notes := clusterstatus.Notes{Node: p.config().Node, Losses: p.env.EngineState.Losses(), PrefixChanges: p.prompts.PrefixChanges.List(), Suspects: p.retries.Crashes.Confirmed()}
	notes.Lag = p.lag()
	if p.env.SettingsReport != nil {
		notes.Settings = p.env.SettingsReport()
	}
	if p.env.RefusedFiles != nil {
		notes.Settings.Refusals = backendstats.ExplainRefusals(p.env.RefusedFiles(), notes.Settings.Refusals)
	}
	if p.env.OwnFaults != nil {
		notes.Faults = p.env.OwnFaults()
	}
	notes.Faults.QueueFallback = clusterstatus.QueueFallback(p.env.Queue, p.env.SessionQueue)
	if p.env.Differences != nil {
		notes.Differences = p.env.Differences()
	}
	return notes
}

// addHealthReasons says why candidates are out of service.
func (p *Proxy) addHealthReasons(candidates []plan.Candidate) {
	for i := range candidates {
		c := &candidates[i]
		if b := p.env.Pool.Get(c.Backend); b != nil && !prompt.IsAvailable(b.Facts()) {
			c.Reason = b.Status().Reason
		}
	}
}

func (c *AdminConfig) serveStatus(w http.ResponseWriter, r *http.Request) {
	var reports map[string][]byte
	if c.AskUsage != nil {
		reports = c.AskUsage(r.Context())
	}
	p, s := c.Proxy, c.nodeStatus()
	s.Usage = p.env.Accounts.Overview(reports)
	s.Usage.Lacks = c.LostNodes.AddTo(s.Usage.Lacks, time.Minute)
	s.Cache = c.cacheOverview(reports, false)
	s.Index = c.KVIndex.Status()
	if accessOf(r) != statusAccess {
		s.Limits = c.Cluster.Limits(clusterstatus.MaxListed)
	}
	hideUsers(s.Usage, accessOf(r))
	p.statusSources().Complete(&s, &clusterstatus.Fleet{Cluster: c.Cluster.Status(), Map: c.Map, Ledger: c.Ledger, Notes: p.statusNotes(), LostNodes: c.LostNodes})
	apierror.WriteJSON(w, http.StatusOK, s)
}

func (c *AdminConfig) serveCache(w http.ResponseWriter, r *http.Request) {
	series := cmp.Or(r.URL.Query().Get("series"), "true")
	if series != "true" && series != "false" {
		apierror.WriteAdmin(w, http.StatusBadRequest, "invalid_query", fmt.Sprintf("Expected series=true or series=false, got %.40q.", series))
		return
	}
	var reports map[string][]byte
	if c.AskCache != nil {
		reports = c.AskCache(r.Context())
	}
	overview := c.cacheOverview(reports, series == "true")
	c.Proxy.statusSources().DescribeCache(overview)
	apierror.WriteJSON(w, http.StatusOK, overview)
}

func (c *AdminConfig) cacheOverview(reports map[string][]byte, withSeries bool) *accounting.CacheOverview {
	overview := c.Proxy.env.Accounts.CacheOverview(reports, withSeries)
	overview.Lacks = c.LostNodes.AddTo(overview.Lacks, accounting.CacheWindow)
	return overview
}

// nodeStatus returns the fields of Status that only the node and its request path know.
func (c *AdminConfig) nodeStatus() clusterstatus.Status {
	p, cfg := c.Proxy, c.Proxy.config()
	s := clusterstatus.Status{
		Node: cfg.Node, Cluster: cfg.Cluster, Version: cfg.Version, Ready: c.Ready(), NotReady: c.lacksBackends(),
		InFlight: p.InFlight(), PickerRefusals: p.pickerRefusals.list(),
	}
	if c.Discovery != nil {
		s.Discovery = c.Discovery()
	}
	return s
}

// RegisterCluster registers what the cluster knows of each backend.
func (p *Proxy) RegisterCluster(reg prometheus.Registerer, c Cluster) error {
	type row struct {
		id, health string
		cluster    *state.ClusterStatus
	}
	t := collect.Rows(func() (rows []row) {
		status := c.Status()
		for _, facts := range p.env.Pool.All() {
			if b := p.env.Pool.Of(facts); b != nil { // else it has been removed
				rows = append(rows, row{facts.ID, b.Health(), &status})
			}
		}
		return rows
	}, func(r row) []string { return []string{r.id} }, "backend")
	t.Gauge("kvca_backend_owned", "1 where this node owns the backend: over all nodes the sum is 1.",
		func(r row) float64 { return collect.Bool(r.cluster.Owner(r.id) == p.config().Node) })
	t.Gauge("kvca_backend_generation", "The backend's generation in the cluster: how often any node found its cache to be lost.",
		func(r row) float64 { return float64(r.cluster.Generation(r.id)) })
	t.Gauge("kvca_backend_health_differs", "Peers that see a different health of the backend than this node does.",
		func(r row) (n float64) {
			for _, seen := range r.cluster.Health[r.id] {
				n += collect.Bool(seen != r.health)
			}
			return n
		})
	return reg.Register(t)
}

// RegisterState registers the metrics of the build, the block map and the ledger. They are read at
// each scrape, so the core needs no metrics of its own.
func (p *Proxy) RegisterState(reg prometheus.Registerer, m *blockmap.Map, l *ledger.Ledger) error {
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "kvca_build_info", Help: "The program's version, always 1.",
		ConstLabels: prometheus.Labels{"version": p.config().Version, "go_version": runtime.Version()},
	})
	build.Set(1)

	blocks := collect.One(m.Stats)
	blocks.Gauge("kvca_block_map_blocks", "Distinct blocks in the block map.",
		func(s blockmap.Stats) float64 { return float64(s.Blocks) })
	blocks.Gauge("kvca_block_map_locations", "Locations in the block map.",
		func(s blockmap.Stats) float64 { return float64(s.Locations) })
	blocks.Gauge("kvca_block_map_tentative_locations", "Tentative locations: blocks of routed, unanswered requests.",
		func(s blockmap.Stats) float64 { return float64(s.Tentative) })
	blocks.Gauge("kvca_block_map_bytes", "Memory that the block map takes.",
		func(s blockmap.Stats) float64 { return float64(s.Bytes) })
	blocks.Gauge("kvca_block_map_max_bytes", "Memory limit of the block map.",
		func(s blockmap.Stats) float64 { return float64(s.MaxBytes) })
	blocks.Counter("kvca_block_map_expired_total", "Locations that expired, or were dropped after ten minutes without use.",
		func(s blockmap.Stats) float64 { return float64(s.Expired) })
	blocks.CounterVec("kvca_block_map_evicted_total", "Locations evicted, by what was full: the block map (only those used within ten minutes) or a backend's mirror.", "reason",
		func(s blockmap.Stats, emit collect.Emit) {
			emit("bound", float64(s.Evicted))
			emit("mirror", float64(s.MirrorEvicted))
		})
	blocks.Counter("kvca_block_map_tentative_dropped_total", "Requests whose blocks were not counted tentatively because the table was full.",
		func(s blockmap.Stats) float64 { return float64(s.ExpectDropped) })

	reserved := collect.One(l.Counters)
	reserved.Gauge("kvca_reservations_held", "Unfinished requests that this node has reserved.",
		func(ledger.Counters) float64 { return float64(l.Held()) })
	reserved.Counter("kvca_reservations_granted_total", "Reservations booked by this node as the backend's owner, for its own requests and its peers'.",
		func(c ledger.Counters) float64 { return float64(c.Granted + c.ForPeers) })

	loads := collect.Rows(p.env.Pool.All, func(b *fleet.Backend) []string { return []string{b.ID} }, "backend")
	loads.Gauge("kvca_backend_active_requests", "Unfinished requests that all nodes have reserved on the backend, as far as this node knows.",
		func(b *fleet.Backend) float64 { return float64(l.Load(b.Number).Active) })
	loads.Gauge("kvca_backend_own_requests", "Unfinished requests that this node has reserved on the backend; sum it over nodes.",
		func(b *fleet.Backend) float64 { return float64(l.Own(b.Number).Active) })
	loads.Gauge("kvca_backend_novel_bytes", "Novel-block load of the backend: prefill work in bytes of CBR that is reserved and has no output yet.",
		func(b *fleet.Backend) float64 { return float64(l.Load(b.Number).Novel) })
	findings := clusterstatus.FindingsCollector(func() []finding.Finding { return p.currentFindings(m) })
	return errors.Join(reg.Register(build), reg.Register(blocks), reg.Register(reserved), reg.Register(loads), reg.Register(p.demandCollector()),
		reg.Register(clusterstatus.SessionsCollector(p.statusSources)), reg.Register(p.backendStats.Collector()), reg.Register(findings),
		reg.Register(p.backendStats.GroupCollector()), reg.Register(clusterstatus.GroupsCollector(p.statusSources)), reg.Register(p.engineStateCollector()),
		reg.Register(clusterstatus.RoomCollector(p.statusSources)), p.registerAccounts(reg))
}

func (p *Proxy) demandCollector() prometheus.Collector {
	table := collect.One(p.env.Pool.Demands)
	table.GaugeVec("kvca_model_demand_requests",
		"This node's queued and running requests for the model; at least 1 for a minute after any request, even a rejected one. Scale engines by its sum over the nodes.", "model",
		func(demands map[string]int64, emit collect.Emit) {
			for model, requests := range demands {
				emit(model, float64(requests))
			}
		})
	return table
}

const (
	// diagnoseEvery is how often the peers are asked for their figures, and findings are logged.
	diagnoseEvery = 5 * time.Second
	// Large clusters ask less often: each reportBytesPerSecond of reports adds a second to the
	// interval, up to maxDiagnosePause.
	reportBytesPerSecond = 100 << 10
	maxDiagnosePause     = 20 * time.Second
)

// BackendReport encodes what this node has counted for its backends in the last minute, for its
// peers' Diagnose.
func (p *Proxy) BackendReport() []byte {
	notes := p.statusNotes()
	return p.backendStats.Report(notes.Settings.Refusals, notes.Lag, notes.Faults)
}

// Diagnose keeps the backends' figures current for the whole cluster, and logs the findings, until
// ctx ends. askPeers returns each peer's BackendReport by the peer's name, with nil for a peer that
// did not reply. askPeers is nil for a node without peers.
func (p *Proxy) Diagnose(ctx context.Context, m *blockmap.Map, askPeers func(context.Context) map[string][]byte) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { p.watchTimers(ctx) })
	var log finding.Log
	var takingTurns []string
	for pause := diagnoseEvery; timing.Sleep(ctx, pause); {
		if askPeers != nil {
			reports, bytes := askPeers(ctx), 0
			p.backendStats.SetPeers(reports)
			for _, report := range reports {
				bytes += len(report)
			}
			pause = min(diagnoseEvery+time.Duration(bytes/reportBytesPerSecond)*time.Second, maxDiagnosePause)
		}
		p.backendStats.Forget(func(id string) bool { return p.env.Pool.Get(id) == nil })
		p.backendStats.Trials.SetGroups(p.statusSources().GroupsOfModels())
		p.forgetAccounts()
		log.Write(p.env.Logger, p.currentFindings(m), time.Now())
		takingTurns = p.logTurns(takingTurns)
	}
}

// logTurns returns the models for which --session-wait auto has turned session admission on, and
// logs the changes since before.
func (p *Proxy) logTurns(before []string) (models []string) {
	isAuto := p.config().SessionWait == router.AutoSessionWait
	for _, model := range p.env.Pool.Models() {
		var turns place.Turns
		if isAuto {
			turns = p.env.Router.Turns(model)
		}
		if turns.Active {
			models = append(models, model)
		}
		switch wasActive := slices.Contains(before, model); {
		case turns.Active && !wasActive:
			p.env.Logger.Info("session admission has started to queue agents", "model", model)
		case wasActive && !turns.Active:
			p.env.Logger.Info("session admission has stopped queueing agents", "model", model, "admitted_sessions_miss", turns.AdmittedMiss, "peer_differs", turns.PeerDiffers)
		}
	}
	return models
}

// watchTimers measures how late this node's timers are, until ctx ends. They are late when the node
// lacks CPU.
func (p *Proxy) watchTimers(ctx context.Context) {
	const every = 500 * time.Millisecond
	for due := time.Now().Add(every); timing.Sleep(ctx, every); due = time.Now().Add(every) {
		p.timerLag.Add(due, time.Now())
	}
}

// lag returns the zero value while this node keeps up.
func (p *Proxy) lag() backendstats.Lag {
	l := backendstats.Lag{Timers: p.timerLag.Lasting(time.Now())}
	for _, q := range []*queue.Queue{p.env.Queue, p.env.SessionQueue} {
		if q != nil {
			l.Queue = max(l.Queue, q.Lag())
		}
	}
	return l
}

func (p *Proxy) currentFindings(m *blockmap.Map) []finding.Finding {
	return p.statusSources().Findings(m, new(p.statusNotes()))
}

const (
	// cutShortMemory is how long a turn that was served without a cache reservation counts as the
	// cause of an overload.
	cutShortMemory = 3 * time.Minute
	// advisedPrefills is the least --session-wait that is advised, as a multiple of the time to
	// compute all waiting prompts. Each turn that is served at the limit costs a whole prefill, and
	// those should take 25 % of the engines' time at most.
	advisedPrefills = 4
)

// overloadAdvice says what to do about a model whose sessions evict each other, so that their
// prompts are computed again and again. It returns "" if session admission is queuing turns
// unhindered, since the overload then ends. holdingPays says that queuing turns would raise the
// throughput.
func (p *Proxy) overloadAdvice(model string, holdingPays bool) string {
	wait, pool := p.config().SessionWait, p.env.Pool.SlotSharing(model).Pool
	members, _ := p.env.Pool.Model(pool)
	var turns place.Turns
	if wait == router.AutoSessionWait {
		turns = p.env.Router.Turns(model)
	}
	holds, holdMore := wait > 0 || turns.Active, clusterstatus.AdviceToHoldMore(wait, p.MaxActive(), turns, holdingPays)
	// A turn is served without a cache reservation when its wait reaches --session-wait (at the
	// limit), or when the node can queue no more (full).
	lastAtLimit, lastFull := p.env.Waiting.ServedWithoutPlace()
	switch policy := p.env.Router.PolicyOf(model); {
	case time.Since(lastFull) < cutShortMemory:
		return fmt.Sprintf("requests skip session admission because this node's queue is at its limit of %d requests or of its part of --body-budget: raise --body-budget, or add nodes or engines", maxHeldTurns)
	case policy != "cost" && wait == 0:
		return fmt.Sprintf("use --policy cost in place of %s, with --session-wait auto, or add engines", policy)
	case policy != "cost":
		return fmt.Sprintf("use --policy cost in place of %s, or add engines", policy)
	case !holds && !holdingPays: // during admission, all nodes' reservations decide
		return "add engines or cache: sessions pause for too long compared with the time of a prefill, so session admission would not raise throughput"
	case turns.AdmittedMiss:
		return "check the engines' prefix caching: sessions miss the cache even when it has room for them, so queueing the others would save nothing"
	case turns.DurationHoldsMore && turns.PeerDiffers:
		return "give all nodes the same release and the same --session-wait, so that session admission works, or add engines"
	case holdMore != "":
		return "add engines or cache, or apply session admission to more clients: " + holdMore
	case turns.Active && time.Since(lastAtLimit) < cutShortMemory:
		return "add engines or cache: there are so many sessions that requests reach their clients' timeouts before a cache has room"
	case holds && time.Since(lastAtLimit) < cutShortMemory:
		enough := max(advisedPrefills*p.env.Router.WaitersPrefill(pool, members), 2*wait).Round(time.Second)
		return fmt.Sprintf("a wait of %v is too short for this load, so requests are served before a cache has room for them: raise --session-wait to %v if clients wait that long, or add engines", wait, enough)
	case !p.env.Router.CanHold(pool, members):
		return "--session-wait queues nothing, because the size of a cache is unknown, sessions pause for long, or clients that can't wait fill the caches: set the backends' cache_tokens, or add engines"
	case !holds:
		return "add engines or cache"
	}
	return ""
}
