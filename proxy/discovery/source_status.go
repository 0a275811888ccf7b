package discovery

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"reflect"
	"strings"
	"sync/atomic"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/dns"
	"kvca/proxy/timing"
	"kvca/state"
)

// lookupTimeout bounds one lookup. It leaves time to try the next name server after a silent one.
const lookupTimeout = dns.Timeout

// sourceStatus logs and counts the outcomes of a source's lookups. Other goroutines may read only the
// atomic fields.
type sourceStatus struct {
	spec string
	log  *slog.Logger

	failures atomic.Uint64
	success  atomic.Int64 // time of the last answer in Unix nanoseconds, or 0

	// The problems of the last lookup and of the last answer's content, nil for none.
	lookupProblem, contentProblem atomic.Pointer[problem]

	lastError   string // the last error; cleared by an answer
	lastWarning string // the last warning about an answer's content

	last     []backend.Config // the list that was passed on
	reported bool             // there is one
	over     bool             // it exceeded maxFound
}

// unreachableError says that the API server or the name servers are down.
type unreachableError struct{ error }

func (e unreachableError) Unwrap() error { return e.error }

// missingError says that a service or a DNS name does not exist.
type missingError struct{ error }

// problem is an error as status shows it.
type problem struct {
	state state.SourceState
	text  string
}

// problemOf classifies err. It returns nil for nil.
func problemOf(err error) *problem {
	if err == nil {
		return nil
	}
	p := &problem{state: state.SourceFailed, text: strings.ReplaceAll(err.Error(), "\n", "; ")}
	switch {
	case errors.As(err, new(unreachableError)):
		p.state = state.SourceUnreachable
	case errors.As(err, new(missingError)):
		p.state = state.SourceMissing
	}
	return p
}

// currentProblem returns what is wrong with the source, or nil.
func (p *sourceStatus) currentProblem() *problem {
	return cmp.Or(p.lookupProblem.Load(), p.contentProblem.Load())
}

func newSourceStatus(spec string, o Options) sourceStatus {
	return sourceStatus{spec: spec, log: o.Logger.With("source", spec)}
}

// String is the spec.
func (p *sourceStatus) String() string { return p.spec }

// health returns the values of the source's metrics.
func (p *sourceStatus) health() (failures uint64, success time.Time) {
	if at := p.success.Load(); at != 0 {
		success = time.Unix(0, at)
	}
	return p.failures.Load(), success
}

// recordSuccess records a successful lookup.
func (p *sourceStatus) recordSuccess() {
	p.success.Store(time.Now().UnixNano())
	p.lookupProblem.Store(nil)
	if p.lastError != "" {
		p.lastError = ""
		p.log.Info("discovery source answers again")
	}
}

// recordFailure records a failed lookup. Repeats of an error are logged at debug level.
func (p *sourceStatus) recordFailure(err error) {
	p.failures.Add(1)
	p.lookupProblem.Store(problemOf(err))
	level := slog.LevelWarn
	if p.lastError == err.Error() {
		level = slog.LevelDebug
	}
	p.lastError = err.Error()
	p.log.Log(context.Background(), level, "discovery failed; keeping the last known backends", "error", err)
}

// warnUnusable logs and counts an unusable part of an answer, once until err changes. nil clears it.
func (p *sourceStatus) warnUnusable(err error) {
	p.contentProblem.Store(problemOf(err))
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != "" && text != p.lastWarning {
		p.failures.Add(1)
		p.log.Warn("discovery source returned unusable data", "error", err)
	}
	p.lastWarning = text
}

// warnMissing logs once that the source does not exist. It counts no error, since a service may be
// listed before it is created.
func (p *sourceStatus) warnMissing(err error) {
	p.contentProblem.Store(problemOf(missingError{err}))
	if err.Error() != p.lastWarning {
		p.log.Warn("discovery source does not exist", "error", err)
	}
	p.lastWarning = err.Error()
}

// warnInvalidEntries counts every answer with invalid entries, and logs once until err changes. nil clears it.
func (p *sourceStatus) warnInvalidEntries(err error) {
	p.contentProblem.Store(problemOf(err))
	text := ""
	if err != nil {
		text = err.Error()
		p.failures.Add(1)
	}
	if text != "" && text != p.lastWarning {
		p.log.Warn("discovery ignores invalid entries; their backends are unchanged", "error", err)
	}
	p.lastWarning = text
}

// poll calls ask at jittered intervals until ctx ends, and passes changed lists to found.
func (p *sourceStatus) poll(ctx context.Context, every time.Duration, ask func(context.Context) ([]backend.Config, error), found func([]backend.Config)) {
	for ctx.Err() == nil {
		limit, cancel := context.WithTimeout(ctx, lookupTimeout)
		list, err := ask(limit)
		cancel()
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			p.recordFailure(err)
		default:
			p.recordSuccess()
			p.reportIfChanged(list, found)
		}
		timing.Sleep(ctx, timing.Jitter(every))
	}
}

// reportIfChanged passes on a list only if it differs from the previous one.
func (p *sourceStatus) reportIfChanged(list []backend.Config, found func([]backend.Config)) {
	over := len(list) > maxFound
	if over && !p.over {
		p.log.Warn("discovery found too many backends", "found", len(list), "taken", maxFound)
	}
	p.over, list = over, list[:min(len(list), maxFound)]
	if state.NearBound(len(p.last), len(list), maxFound) && !over {
		p.log.Warn("discovery source is near its limit of backends", "found", len(list), "most", maxFound)
	}
	if p.reported && len(p.last) == len(list) && (len(list) == 0 || reflect.DeepEqual(p.last, list)) {
		return
	}
	p.last, p.reported = list, true
	found(list)
}
