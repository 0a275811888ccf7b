package backend

import (
	"context"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/health"
)

// The values of Config.Kind.
const (
	// KindEngine is an inference server inside the operator's network.
	KindEngine = "engine"
	// KindProvider is a hosted API outside it.
	KindProvider = "provider"
)

// IsProvider reports whether the backend is a hosted API outside the operator's network. Such a
// backend learns nothing about the clients, and the clients learn nothing about the operator's
// account.
//
// Unless Config.Kind decides, a provider is a backend with its own API key that is not a known
// engine, and that either has a publicly trusted certificate or serves a fallback model. The caller
// must not hold b.mu.
func (b *Backend) IsProvider() bool { return b.isProviderWith(b.Dialect()) }

func (b *Backend) isProviderWith(d *dialect.Dialect) bool {
	if kind := *b.kind.Load(); kind != "" {
		return kind == KindProvider
	}
	if d != dialect.Generic || !b.HasKey() {
		return false
	}
	return b.hasPublicCertificate() || b.servesFallback()
}

// hasPublicCertificate reports whether the backend's certificate is verified against the system's
// CAs.
func (b *Backend) hasPublicCertificate() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.base.Scheme == "https" && b.config.CAFile == "" && !b.config.InsecureSkipVerify
}

func (b *Backend) servesFallback() bool {
	fallbacks := b.pool.fallbackModels.Load()
	return fallbacks != nil && slices.ContainsFunc(*fallbacks, func(model string) bool {
		members, _ := b.pool.Model(b.pool.ListedName(model))
		return slices.Contains(members, b.facts)
	})
}

// SetFallbackModels tells the pool which models are fallbacks of others, for IsProvider. The pool
// keeps the list.
func (p *Pool) SetFallbackModels(models []string) { p.fallbackModels.Store(&models) }

// messagesPath is the root of Anthropic's API.
const messagesPath = "/v1/messages"

var versionSegment = regexp.MustCompile(`/v\d+((alpha|beta)\d*)?(/|$)`)

// hasVersion reports whether a URL's path has an API version, such as /v4 or /v1beta.
func hasVersion(u *url.URL) bool { return versionSegment.MatchString(u.Path) }

// pathBelowVersion returns what is appended for a path to a base URL that has its own version.
//
// A provider gets what the SDKs append: /chat/completions from OpenAI's SDK, and /v1/messages from
// Anthropic's. An engine keeps the /v1, since the version then belongs to a proxy in front of it.
// So does a provider whose model list was found only below /v1. The dialect is ignored, because it
// comes from that list.
func (b *Backend) pathBelowVersion(path string) string {
	if !strings.HasPrefix(path, "/v1/") || strings.HasPrefix(path, messagesPath) {
		return path
	}
	if b.needsV1.Load() || !b.isProviderWith(dialect.Generic) {
		return path
	}
	return strings.TrimPrefix(path, "/v1")
}

// findsListBelowV1 looks for a model list that was missing where OpenAI's SDK expects it.
func (w *watcher) findsListBelowV1(ctx context.Context) bool {
	if strings.HasSuffix(w.client.RequestURI(dialect.ModelsPath), dialect.ModelsPath) {
		return false
	}
	status, _ := w.get(ctx, "/v1"+dialect.ModelsPath, nil) // pathBelowVersion removes one /v1
	w.needsV1.Store(status == http.StatusOK)
	return status == http.StatusOK
}

const (
	// providerProbeInterval is the time between two probes of one kind at a healthy provider. It is
	// long enough for a serverless backend to scale to zero.
	providerProbeInterval = 30 * time.Minute
	// providerChecks is how many times longer than an engine's probe a provider's probe may take.
	providerChecks = 5
)

// checkProvider is the health check of a provider, which only shows that its API can be reached.
// Many providers have no model list, or reject the request for it. Real requests decide the rest,
// through the circuit breaker.
func (w *watcher) checkProvider(ctx context.Context) (health.ProbeResult, error) {
	status, err := w.get(ctx, dialect.ModelsPath, nil)
	if err == errTooLong || err == nil && status < http.StatusBadGateway && !w.client.LacksCertificate() {
		return health.ProbeOK, nil
	}
	return w.explainProbe(status, err)
}

// postponeProviderProbes puts off a healthy provider's probes, unless there is a reason for one.
func (w *watcher) postponeProviderProbes(now time.Time) {
	w.mu.Lock()
	isWell := w.cond.IsUp() && w.cond.LatestProbe() == health.ProbeOK && w.cond.BreakerState() != health.BreakerOpen
	w.mu.Unlock()
	if !isWell {
		return
	}
	postpone := func(due *time.Time, last time.Time, isNeeded bool) {
		if !isNeeded && now.Sub(last) < providerProbeInterval {
			*due = latest(*due, now.Add(w.pool.config.HealthInterval))
		}
	}
	reports := w.Reported()
	isBusy := w.pool.registry.Active(w.facts) > 0 || reportedRequests(&reports.Load) > 0
	postpone(&w.nextHealth, w.probedAt, w.healthAsked)
	postpone(&w.nextModels, w.modelsAt, w.modelsAsked || len(reports.Models.Names()) == 0)
	postpone(&w.nextScrape, w.ownScrapeAt, isBusy && !w.scrapedAt.IsZero())
}

// CountsIfAsked reports whether a model's stream at a path has usage only with
// stream_options.include_usage, and the backend accepts that field. OpenAI's API has it, but not
// every provider does.
func (b *Backend) CountsIfAsked(path, model string) bool {
	if !b.IsProvider() {
		return b.Dialect().CountsIfAsked(path)
	}
	return (path == "/v1/chat/completions" || path == "/v1/completions") && !b.Fields.rejectsUsage(model)
}

// versionHeader is required by Anthropic's API, and anthropicVersion is what its SDKs send.
const versionHeader = "Anthropic-Version"

var anthropicVersion = []string{"2023-06-01"}

// headerOfProbes is the header of a GET that the gateway itself sends. Anthropic lists its models
// only to a request with a version, and other providers ignore that header.
func (s *sender) headerOfProbes() http.Header {
	if !s.isProvider() {
		return s.probeHeader
	}
	header := maps.Clone(s.probeHeader)
	header[versionHeader] = anthropicVersion
	return header
}

// providerRequestHeaders are the request headers that a hosted API needs. A provider also gets
// clientSecrets, which its own key replaces, and loopHeader, which has only the random names of
// gateways.
var providerRequestHeaders = []string{
	"Content-Type", "Accept", "Accept-Encoding", versionHeader, "Anthropic-Beta", "Openai-Beta",
	"Sec-Websocket-Key", "Sec-Websocket-Version", "Sec-Websocket-Protocol", "Sec-Websocket-Extensions",
}

// providerResponseHeaders are the response headers that a client needs to read a provider's
// response, or to retry its request.
var providerResponseHeaders = []string{
	"Content-Type", "Content-Length", "Content-Encoding", "Content-Disposition", "Cache-Control", "Date",
	"Retry-After", "Retry-After-Ms", "X-Should-Retry",
	"Upgrade", "Sec-Websocket-Accept", "Sec-Websocket-Protocol", "Sec-Websocket-Extensions",
}

// filterRequestHeader returns the part of a client's header that the backend may get at a
// target. It does not change header.
func (s *sender) filterRequestHeader(target string, header http.Header) http.Header {
	if !s.isProvider() {
		return header
	}
	kept := http.Header{"User-Agent": {"kvca"}}
	// Engines don't need this header, so their clients may omit it.
	if strings.HasPrefix(target, messagesPath) {
		kept[versionHeader] = anthropicVersion
	}
	// An organization belongs to a key.
	hasKey := header.Get("Authorization")+header.Get("X-Api-Key")+header.Get("Api-Key") != ""
	for name, values := range header {
		isCredential := hasKey && name != "Cookie" && slices.Contains(clientSecrets[:], name)
		if isCredential || name == loopHeader || slices.Contains(providerRequestHeaders, name) {
			kept[name] = values
		}
	}
	if offered := kept["Sec-Websocket-Protocol"]; offered != nil {
		kept["Sec-Websocket-Protocol"] = withoutAccounts(offered)
	}
	return kept
}

// withoutAccounts removes the subprotocols in which browsers send the headers OpenAI-Organization
// and OpenAI-Project.
func withoutAccounts(offered []string) (kept []string) {
	for protocol := range strings.SplitSeq(strings.Join(offered, ","), ",") {
		if protocol = strings.TrimSpace(protocol); !strings.HasPrefix(protocol, "openai-organization.") && !strings.HasPrefix(protocol, "openai-project.") {
			kept = append(kept, protocol)
		}
	}
	return kept
}

// providerParameters are the query parameters that hosted APIs have.
var providerParameters = []string{
	"api-version", "beta", "model", "deployment", "intent", "call_id", "stream", "starting_after", "include", "include[]", "include_obfuscation",
	"limit", "order", "after", "before",
}

// ProviderTarget returns a request's path with only those query parameters.
func ProviderTarget(target string) string {
	path, text, _ := strings.Cut(target, "?")
	query, _ := url.ParseQuery(text) // a malformed parameter is dropped
	maps.DeleteFunc(query, func(name string, _ []string) bool { return !slices.Contains(providerParameters, name) })
	return strings.TrimSuffix(path+"?"+query.Encode(), "?")
}

// FilterResponseHeader removes a provider's cookies, account names, rate limits and other private
// headers from its response. The methods that send requests have already done that.
func (s *sender) FilterResponseHeader(header http.Header) {
	if s.isProvider() {
		maps.DeleteFunc(header, func(name string, _ []string) bool { return !slices.Contains(providerResponseHeaders, name) })
	}
}
