package proxy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/internal/lag"
	"kvca/internal/panics"
	"kvca/internal/timing"
	"kvca/proxy/backend/control"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/feedback"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/local"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/retry"
	"kvca/proxy/request/setup"
	"kvca/proxy/request/split"
	"kvca/proxy/request/waiting"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/observe"
	"kvca/router/queue"
	"kvca/state/queuemsg"
)

// Proxy serves the client API. It is an http.Handler; its methods may be called
// from any goroutine.
type Proxy struct {
	stages
	current        atomic.Pointer[setup.ActiveConfig]
	backendStats   *backendstats.Tracker
	timerLag       lag.Meter
	pickerRefusals *pickerRefusals
	servedPaths    *servedPaths
}

// New makes a proxy, or returns all errors in cfg.
func New(cfg setup.Config, s setup.Services) (*Proxy, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure proxy: %w", err)
	}
	e := setup.NewEnv(s)
	p := &Proxy{backendStats: backendstats.NewTracker(), pickerRefusals: newPickerRefusals(e.Logger, e.Registerer), servedPaths: newServedPaths()}
	p.stages = stages{
		env:      e,
		intake:   intake.NewService(e, cfg.BodyBudget),
		prompts:  prompt.NewService(e),
		local:    local.NewService(e),
		retries:  retry.NewService(e),
		feedback: feedback.NewService(e, p.backendStats),
		splits:   split.NewService(e.Pool, e.Logger, e.Registerer),
	}
	p.apply(cfg)
	return p, nil
}

// config is the configuration that is in effect.
func (p *Proxy) config() *setup.ActiveConfig { return p.current.Load() }

// Reconfigure applies cfg, except cfg.Fixed, to new requests, and its GroupShares to waiting ones
// too. On an error it changes nothing.
func (p *Proxy) Reconfigure(cfg setup.Config) error {
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("reconfigure proxy: %w", err)
	}
	cfg.Fixed = p.config().Fixed
	p.apply(cfg)
	return nil
}

func (p *Proxy) apply(cfg setup.Config) {
	p.env.Pool.SetFallbackModels(slices.Concat(slices.Collect(maps.Values(cfg.Fallbacks))...))
	p.current.Store(setup.NewActiveConfig(cfg))
	p.backendStats.Trials.SetShares(cfg.GroupShares, time.Now())
	p.env.Waiting.Apply(waiting.Settings{
		MaxActive: cfg.MaxActive, IsFair: cfg.IsFair, TimePerToken: cfg.TimePerToken, SessionWait: cfg.SessionWait, Shares: cfg.GroupShares,
	})
}

// RequireKeys makes t check the API keys of new requests, in place of Services.Tenants. t must not
// be nil. Requests that run or wait are still served.
func (p *Proxy) RequireKeys(t setup.Tenants) { p.env.SetTenants(t) }

// RecheckKeys ends the requests that wait for a backend with a key which is no longer valid. Call
// it after a key may have been revoked.
func (p *Proxy) RecheckKeys() {
	p.env.KeyChanges.Add(1)
	p.env.Waiting.Wake()
}

// InFlight is the number of requests that are being served.
func (p *Proxy) InFlight() int64 { return p.intake.InFlight() }

// Unfinished returns the requests that wait or run.
func (p *Proxy) Unfinished() []observe.Unfinished { return p.env.Accounts.Unfinished() }

// Ready reports whether the first discovery of every backend is over.
func (p *Proxy) Ready() bool { return p.env.Pool.Ready() }

// Knows reports whether a name belongs to a model that a backend serves, or is an alias of one.
func (p *Proxy) Knows(name string) bool {
	_, known := p.env.Pool.Model(p.env.Pool.ListedName(p.config().ResolveAlias(name)))
	return known
}

// Guard calls f, which works for a request outside the request path, and reports whether it has
// returned. A panic is logged and counted as a request's. It is for packages picker and tokens.
func (p *Proxy) Guard(f func()) (returned bool) { return p.env.Guard("", f) }

// guardHandler is Guard for a handler. net/http would log its panic only at the level of client
// errors.
func (p *Proxy) guardHandler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caught := panics.Catch(func() { h.ServeHTTP(w, r) })
		if caught == nil {
			return
		}
		if caught.Value == http.ErrAbortHandler {
			panic(http.ErrAbortHandler)
		}
		id, _ := intake.RequestID(r.Header)
		p.env.ReportPanic(caught, id).Write(w, apierror.OpenAI, id)
	})
}

const (
	// maxHeldTurns bounds the turns that session admission queues on one node. Their bodies may use
	// 1/heldBudgetParts of the body budget.
	maxHeldTurns    = 16384
	heldBudgetParts = 4
)

// NewSessionQueue returns the queue for Services.SessionQueue. It has bounds of its own, so that
// queued turns never cause the rejection of another request. bodyBudget is Fixed.BodyBudget.
func NewSessionQueue(bodyBudget int64) *queue.Queue {
	return queue.New(queue.Config{MaxWaiting: maxHeldTurns, MaxBytes: bodyBudget / heldBudgetParts}, nil)
}

// Queues passes the messages of peers to Services.Queue or to Services.SessionQueue.
type Queues struct{ Requests, Sessions *queue.Queue }

// HandleMessage receives a message from a node.
func (q Queues) HandleMessage(node string, m *queuemsg.Message) {
	if waiting.IsPlacePool(m.Pool) {
		q.Sessions.HandleMessage(node, m)
	} else {
		q.Requests.HandleMessage(node, m)
	}
}

// PeerDown reports that a node's link is down.
func (q Queues) PeerDown(node string) {
	q.Requests.PeerDown(node)
	q.Sessions.PeerDown(node)
}

// ReleaseWaiters serves all requests that KVCA delays by default, and stops delaying new ones. Call
// it when a drain begins.
func (p *Proxy) ReleaseWaiters() { p.env.Waiting.ReleaseWaiters() }

// SessionRoom is the callback of queue.Queue.Share for Services.SessionQueue. It admits one session
// at a time, whose CBR has the given size in bytes.
func (p *Proxy) SessionRoom(queuePool string, bytes int64) (free int, known bool) {
	return p.env.Waiting.PlaceRoomForPeer(queuePool, bytes)
}

// Room returns the free slots of a pool. known is false if there is no queue or no such pool here.
// It is the callback of queue.Queue.Share for Services.Queue.
func (p *Proxy) Room(pool string, _ int64) (free int, known bool) {
	return p.env.Waiting.RoomForPeer(pool)
}

// RunFairness applies Config.IsFair until ctx ends. peersAgree reports whether all other nodes have
// that setting too.
func (p *Proxy) RunFairness(ctx context.Context, peersAgree func() bool) {
	p.env.Waiting.Run(ctx, peersAgree)
}

// QueueProblem says why the tenants' reserves have no effect, or returns "".
func (p *Proxy) QueueProblem() string { return p.env.Roster().ReserveProblem(p.env.Waiting.MayOrder()) }

// MaxActive returns the Config.MaxActive that is in effect.
func (p *Proxy) MaxActive() int { return p.config().MaxActive }

// HandleAbort handles a message from another node's Services.AbortAtPeers, and reports whether it
// took effect. It does not block.
func (p *Proxy) HandleAbort(message []byte) bool { return p.local.HandleAbort(message) }

// firstStateCheck is the first pause of WatchEngineState. It is short, since a rolling restart soon
// stops the peers that a new node learns from.
const firstStateCheck = 250 * time.Millisecond

// WatchEngineState looks for engines that lack the adapters or weights that commands have set,
// every five seconds and more often at first, until ctx ends. askPeers passes a digest to each
// peer's EngineStateReport and returns the responses. It is nil for a node without peers.
func (p *Proxy) WatchEngineState(ctx context.Context, askPeers func(ctx context.Context, digest []byte) map[string][]byte) {
	for pause := firstStateCheck; timing.Sleep(ctx, pause); pause = min(2*pause, diagnoseEvery) {
		if askPeers != nil {
			p.FetchEngineState(ctx, askPeers)
		}
		p.env.EngineState.Check(p.env.Pool)
	}
}

// FetchEngineState learns from the peers which adapters and weights commands have set, and takes
// the engines out of service that lack those weights. askPeers is as for WatchEngineState.
func (p *Proxy) FetchEngineState(ctx context.Context, askPeers func(ctx context.Context, digest []byte) map[string][]byte) {
	for _, report := range askPeers(ctx, p.env.EngineState.Digest()) {
		p.env.EngineState.Import(report)
	}
	control.JudgeAll(p.env.Pool)
}

// EngineStateReport encodes the adapters and weights that commands have set, in less than 1 MiB,
// for a peer's WatchEngineState. It returns nil if the digest shows that the peer knows the same.
func (p *Proxy) EngineStateReport(digest []byte) []byte { return p.env.EngineState.Export(digest) }

func (p *Proxy) engineStateCollector() prometheus.Collector {
	table := collect.Rows(p.env.EngineState.Losses, func(l control.Loss) []string { return []string{l.Backend} }, "backend")
	table.GaugeVec("kvca_backend_lost_state", "LoRA adapters (their number) and model weights (1) that were loaded through KVCA and that the engine does not have. Engines that have everything are left out.", "kind",
		func(l control.Loss, emit collect.Emit) {
			emit("adapters", float64(len(l.Adapters)))
			emit("weights", collect.Bool(l.Weights))
		})
	return table
}

// HandleCrashReport handles a report from another node's Services.ReportCrash. It does not block.
func (p *Proxy) HandleCrashReport(report []byte) { p.retries.Crashes.HandleReport(report) }

// CacheReport encodes what became of this node's prompt tokens, for its peers'
// AdminConfig.AskCache.
func (p *Proxy) CacheReport() []byte { return p.env.Accounts.CacheReport() }

// UsageReport encodes what this node's tenants have used in the last minute, for its peers'
// AdminConfig.AskUsage.
func (p *Proxy) UsageReport() []byte { return p.env.Accounts.Report() }

func (p *Proxy) registerAccounts(reg prometheus.Registerer) error {
	var errs []error
	expected := accounting.Expected{Tenants: func() []string { return p.env.Roster().Names() }, Pairs: p.expectedPairs, Models: p.env.Pool.Models}
	for _, c := range p.env.Accounts.Collectors(expected) {
		errs = append(errs, reg.Register(c))
	}
	return errors.Join(errs...)
}

// expectedPairs returns each tenant with each model that it may use, or nothing if the pairs could
// outnumber most.
func (p *Proxy) expectedPairs(most int) (pairs []accounting.Pair) {
	roster, models := p.env.Roster(), p.env.Pool.Models()
	tenants := roster.Names()
	if roster == nil {
		tenants = []string{accounting.NoTenant}
	}
	if len(tenants)*len(models) > most {
		return nil
	}
	for _, name := range tenants {
		for _, model := range models {
			if t := roster.Named(name); t == nil || p.env.Allows(t, model) {
				pairs = append(pairs, accounting.Pair{Tenant: name, Model: model})
			}
		}
	}
	return pairs
}

// forgetAccounts frees the series of tenants and models that are gone.
func (p *Proxy) forgetAccounts() {
	roster := p.env.Roster()
	p.env.Accounts.Forget(func(name string) bool { return roster == nil || roster.Named(name) != nil }, p.Knows)
}
