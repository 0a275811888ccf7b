package accesslog

import (
	"context"
	"fmt"
	"sync"

	"kvca/proxy/observe"
)

// Reloadable is an access log that can be switched on, changed and switched off while requests end. It implements
// observe.Observer, and is safe for concurrent use. The zero value logs nothing.
type Reloadable struct {
	mu      sync.RWMutex
	log     *Log     // nil while it is off
	metrics *metrics // registered with the first log, and shared by all later ones
}

// Apply puts cfg in force; one without a Path switches the log off. It waits for the pending lines of the previous
// configuration until ctx ends. If the file can't be opened, it returns an error and changes nothing.
func (r *Reloadable) Apply(ctx context.Context, cfg Config) (err error) {
	var s *sink
	if cfg.Path != "" {
		if s, err = openSink(cfg.Path, cfg.Output); err != nil {
			return fmt.Errorf("open access log: %w", err)
		}
	}
	if previous := r.swap(cfg, s); previous != nil {
		_ = previous.Close(ctx) // lost lines are counted in metrics
	}
	return nil
}

// swap starts a log on s, unless that is nil. No line reaches the previous log afterwards.
func (r *Reloadable) swap(cfg Config, s *sink) (previous *Log) {
	r.mu.Lock()
	defer r.mu.Unlock()
	previous = r.log
	r.log = nil
	if s == nil {
		return previous
	}
	if r.metrics == nil {
		r.metrics = newMetrics(cfg.Registerer)
	}
	r.log = start(cfg, s, r.metrics)
	return previous
}

// Ended implements observe.Observer. It never waits for the file.
func (r *Reloadable) Ended(record *observe.Record) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.log != nil {
		r.log.Ended(record)
	}
}

// Reopen is Log.Reopen. It does nothing while the log is off.
func (r *Reloadable) Reopen() error {
	r.mu.RLock()
	log := r.log
	r.mu.RUnlock()
	if log == nil {
		return nil
	}
	return log.Reopen()
}
