package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"reflect"
	"strings"
	"sync/atomic"
	"time"

	"kvca/internal/dns"
	"kvca/internal/timing"
	"kvca/proxy/backend"
	"kvca/state"
)

const (
	// maxFound bounds the backends of one source.
	maxFound     = 4096
	maxSpecBytes = 4 << 10
)

// Source finds backends in one place.
type Source interface {
	// String is its spec, and its label in metrics.
	String() string
	// Run calls found with the whole list, first and after each change, until ctx ends. It logs and
	// counts failures, which leave the last list in effect.
	Run(ctx context.Context, found func([]backend.Config))
}

// Options are what sources have in common.
type Options struct {
	// Resolver defaults to dns.Strict(), so that a failure can't look like a name without (IPv4)
	// addresses.
	Resolver dns.NameServers
	// Kubernetes says where the API is. Default: as in a pod.
	Kubernetes Kubernetes
	// Logger gets one line per event an operator would act on. Default: none.
	Logger *slog.Logger
}

// kinds maps a spec's scheme to its constructor. rest is the text between scheme and query.
var kinds = map[string]func(spec, rest string, q *specOptions, o Options) (Source, error){
	"file": newFile,
	"dns":  newDNS,
	"srv":  newSRV,
	"k8s":  newKubernetes,
	"pool": newInferencePool,
}

const wantSpec = "want file:PATH, dns://NAME:PORT, srv://NAME, pool://[NAMESPACE/]NAME or k8s://[NAMESPACE/]SERVICE[:PORT]"

// Parse returns the source for a spec, without contacting it. The forms are file:PATH,
// dns://NAME:PORT, srv://NAME, pool://[NAMESPACE/]NAME and k8s://[NAMESPACE/]SERVICE[:PORT]. All
// but the first take common backend settings as ?KEY=VALUE&....
func Parse(spec string, o Options) (Source, error) {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.Resolver == nil {
		o.Resolver = dns.Strict()
	}
	if len(spec) > maxSpecBytes {
		return nil, fmt.Errorf("discover: a spec of %d bytes: want at most %d", len(spec), maxSpecBytes)
	}
	scheme, rest, found := strings.Cut(spec, ":")
	kind := kinds[scheme]
	if !found || kind == nil {
		return nil, fmt.Errorf("discover: %q is not a known kind of service discovery: %s", spec, wantSpec)
	}
	if scheme != "file" {
		if rest, found = strings.CutPrefix(rest, "//"); !found {
			return nil, fmt.Errorf("discover: %q: want %s://", spec, scheme)
		}
	}
	rest, raw, _ := strings.Cut(rest, "?")
	values, err := url.ParseQuery(raw)
	if err != nil {
		return nil, fmt.Errorf("discover: %q: what follows the ? can't be read (%w): want KEY=VALUE&KEY=VALUE", spec, err)
	}
	q := &specOptions{values: values, log: o.Logger}
	s, err := kind(spec, rest, q, o)
	if q.secret {
		spec, _, _ = strings.Cut(spec, "?")
	}
	if err != nil {
		return nil, fmt.Errorf("discover: %q: %w", spec, err)
	}
	return s, nil
}

// lookupTimeout bounds one lookup. It leaves time to try the next name server after a silent one.
const lookupTimeout = dns.Timeout

// sourceStatus logs and counts the outcomes of a source's lookups. Other goroutines may read only
// the atomic fields.
type sourceStatus struct {
	spec string
	log  *slog.Logger

	failures atomic.Uint64
	success  atomic.Int64 // time of the last response in Unix nanoseconds, or 0

	// The problems of the last lookup and of the last response's content, nil for none.
	lookupProblem, contentProblem atomic.Pointer[problem]

	lastError   string // the last error; cleared by a response
	lastWarning string // the last warning about a response's content

	last     []backend.Config // the list that was passed on
	reported bool             // last is set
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
		p.log.Info("discovery source responds again")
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

// warnUnusable logs and counts an unusable part of a response, once until err changes. nil clears
// it.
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

// warnInvalidEntries counts every response with invalid entries, and logs once until err changes.
// nil clears it.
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
