package setup

import (
	"context"
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/finding"
	"kvca/proxy/kvlookup"
	"kvca/proxy/observe"
	"kvca/proxy/tenant"
	"kvca/router"
)

// Services are the parts that a Proxy works with, for as long as it lives. Router and Pool are
// required; the others may be nil.
type Services struct {
	Router *router.Router
	Pool   *backend.Pool
	// Tenants checks API keys. Without it every client is served.
	Tenants Tenants
	// Limiter holds tenants to their limits.
	Limiter *tenant.Limiter
	// Queue holds the requests beyond Config.MaxActive.
	Queue *tenant.Queue
	// SessionQueue holds the turns that wait under Config.SessionWait; see NewSessionQueue.
	SessionQueue *tenant.Queue
	KVIndex      KVIndex
	// PeerBackends lists the backends of the other nodes, and reports whether all have listed theirs. A
	// control request fails if it misses one.
	PeerBackends func() (list []control.PeerBackend, complete bool)
	// AbortAtPeers passes a message to Proxy.HandleAbort on the other nodes, and returns the names of those
	// that have not confirmed it in time.
	AbortAtPeers func(ctx context.Context, message []byte) (silent []string)
	// ReportCrash passes a report to Proxy.HandleCrashReport on the other nodes, and waits up to half a second for them.
	ReportCrash func(ctx context.Context, report []byte)
	// RefusedFiles returns the flags, such as --keys-file, whose files have changes that are not in force.
	RefusedFiles func() []string
	// SettingsReport returns the reasons for those, and what else the findings need to know of the settings.
	SettingsReport func() finding.SettingsReport
	// Differences returns, for each peer that has differed from this node for a while, the names of the parts that differ.
	Differences func() map[string][]string
	// Observers get a record of each finished request.
	Observers []observe.Observer
	// WantsDetail reports whether the next decision should list its candidates for observers.
	WantsDetail func() bool
	// WantsPrompt reports whether the next record should have its observe.Prompt.
	WantsPrompt func() bool
	// Tracer makes a span of each request.
	Tracer observe.Tracer
	// Logger takes events; per-request lines are at debug level. Default: slog's.
	Logger *slog.Logger
	// Registerer takes the metrics.
	Registerer prometheus.Registerer
}

// Tenants finds the tenant of a request by its API key. Its errors are shown to the client. Reserves, and
// the classes' parts of shared limits, also need the method Roster of tenant.Directory.
type Tenants interface {
	Find(h http.Header) (*tenant.Tenant, error)
	// FindAgain is Find for a request that was found before: nothing is counted.
	FindAgain(h http.Header) (*tenant.Tenant, error)
}

// KVIndex is all that a request needs of the KV index; *kvlookup.Client implements it.
type KVIndex interface {
	// Lookup notes in route what each backend holds of the prompt, or why that is unknown. The
	// caller closes the query, which may be nil.
	Lookup(ctx context.Context, p kvlookup.Prompt, route *router.Request) *kvlookup.Query
}
