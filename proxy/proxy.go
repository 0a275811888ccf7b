package proxy

import (
	"fmt"
	"sync/atomic"
	"time"

	"kvca/internal/lag"
	"kvca/proxy/internal/backendstats"
	"kvca/proxy/internal/feedback"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/local"
	"kvca/proxy/internal/prompt"
	"kvca/proxy/internal/retry"
	"kvca/proxy/internal/setup"
	"kvca/proxy/internal/split"
	"kvca/proxy/internal/waiting"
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

// New makes a proxy, or returns all faults of cfg.
func New(cfg Config, s Services) (*Proxy, error) {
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

// config is the configuration that is in force.
func (p *Proxy) config() *setup.ActiveConfig { return p.current.Load() }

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
	p.current.Store(setup.NewActiveConfig(cfg))
	p.backendStats.Trials.SetShares(cfg.GroupShares, time.Now())
	p.env.Waiting.Apply(waiting.Settings{MaxActive: cfg.MaxActive, TimePerToken: cfg.TimePerToken, SessionWait: cfg.SessionWait, Shares: cfg.GroupShares})
}

// RequireKeys makes t check the API keys of new requests, in place of Services.Tenants. t must not be nil. Requests that
// run or wait are still served.
func (p *Proxy) RequireKeys(t Tenants) { p.env.SetTenants(t) }

// InFlight is the number of requests that are being served.
func (p *Proxy) InFlight() int64 { return p.intake.InFlight() }

// Ready reports whether the first discovery of every backend is over.
func (p *Proxy) Ready() bool { return p.env.Pool.Ready() }

// Knows reports whether a name is that of a model that a backend has, or an alias of one.
func (p *Proxy) Knows(name string) bool {
	_, known := p.env.Pool.Model(p.env.Pool.ListedName(p.config().ResolveAlias(name)))
	return known
}
