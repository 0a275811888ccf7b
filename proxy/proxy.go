package proxy

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/accounting"
	"kvca/proxy/internal/backendstats"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/crash"
	"kvca/proxy/internal/ollama"
	"kvca/proxy/internal/preamble"
	"kvca/proxy/internal/split"
	"kvca/proxy/internal/stored"
	"kvca/proxy/internal/turn"
	"kvca/proxy/internal/websocket"
	"kvca/router"
)

// Proxy serves the client API. It is an http.Handler; its methods may be called
// from any goroutine.
type Proxy struct {
	current           atomic.Pointer[activeConfig]
	pool              *backend.Pool
	router            *router.Router
	services          Services
	budget            bodyBudget
	retries           retryBudget
	crashes           *crash.Detector
	responses         *stored.Locator
	sockets           websocket.Set
	metrics           *metrics
	accounts          *accounting.Book
	splits            *split.Service
	prefixChanges     *prefixChanges
	backendStats      *backendstats.Tracker
	preambles         preamble.Learner
	pickerRefusals    *pickerRefusals
	servedPaths       *servedPaths
	turns             *turn.Service
	aborts            *control.AbortLog
	bodyIDs           sync.Map // see claimBodyID; bounded by the requests in flight
	enforcer          control.Enforcer
	engineState       control.StateTracker
	inFlight          atomic.Int64
	admin             atomic.Pointer[http.Handler] // nil until NewAdmin
	installed, loaded ollama.List
}

// New makes a proxy, or returns all faults of cfg.
func New(cfg Config, s Services) (*Proxy, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure proxy: %w", err)
	}
	s.Logger = cmp.Or(s.Logger, slog.Default())
	p := &Proxy{services: s, pool: s.Pool, router: s.Router, budget: bodyBudget{limit: cfg.BodyBudget}, metrics: newMetrics(s.Registerer)}
	p.responses = stored.NewLocator(s.Pool, p.metrics.searches)
	p.prefixChanges = newPrefixChanges(s.Router, s.Registerer)
	p.crashes = crash.NewDetector(s.Pool, s.Logger)
	p.accounts = accounting.NewBook()
	p.backendStats = backendstats.NewTracker()
	p.backendStats.GroupOf = p.groupOfBackend
	s.Pool.ObserveFailureOrigins(p.countFailure)
	p.pickerRefusals = newPickerRefusals(s.Logger, s.Registerer)
	p.servedPaths = newServedPaths()
	p.splits = split.NewService(s.Pool, s.Logger, s.Registerer)
	p.installed.Path, p.loaded.Path = tagList.path, loadedList.path
	p.aborts = control.NewAbortLog()
	p.turns = turn.New(turn.Config{
		Router: s.Router, Fleet: s.Pool, Queue: s.Queue, SessionQueue: s.SessionQueue, Registerer: s.Registerer,
		HasTenants: s.Tenants != nil, Roster: p.roster, Allows: (&modelResolver{pool: s.Pool}).allows,
	})
	p.apply(cfg)
	return p, nil
}

// activeConfig is a configuration that is in force. A request goes by one from its
// first header to its last byte, whatever is changed meanwhile.
type activeConfig struct {
	Config
	endpoints      map[string]*endpoint
	sessionHeaders []string
}

func newActiveConfig(cfg Config) *activeConfig {
	c := &activeConfig{cfg, maps.Clone(endpoints), cfg.allSessionHeaders()}
	for _, path := range cfg.Paths {
		if e := c.endpoints[path]; e == nil && !slices.Contains(reservedPaths, path) || e != nil && e.yields() {
			c.endpoints[path] = passThrough(path)
		}
	}
	return c
}

// config is the configuration that is in force.
func (p *Proxy) config() *activeConfig { return p.current.Load() }

// Reconfigure applies cfg, except cfg.Fixed, to new requests, and its GroupShares to waiting ones too. On an error it
// changes nothing.
func (p *Proxy) Reconfigure(cfg Config) error {
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("reconfigure proxy: %w", err)
	}
	cfg.Fixed = p.config().Fixed
	p.apply(cfg)
	return nil
}

func (p *Proxy) apply(cfg Config) {
	p.current.Store(newActiveConfig(cfg))
	p.backendStats.Trials.SetShares(cfg.GroupShares, time.Now())
	p.turns.Apply(turn.Settings{MaxActive: cfg.MaxActive, SessionWait: cfg.SessionWait, Shares: cfg.GroupShares})
}

// InFlight is the number of requests that are being served.
func (p *Proxy) InFlight() int64 { return p.inFlight.Load() }

// Ready reports whether the first discovery of every backend is over.
func (p *Proxy) Ready() bool { return p.pool.Ready() }

// Knows reports whether a name is that of a model that a backend has, or an alias of one.
func (p *Proxy) Knows(name string) bool {
	_, known := p.pool.Model(p.pool.ListedName(p.config().resolveAlias(name)))
	return known
}
