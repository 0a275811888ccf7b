package backend

import (
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"kvca/proxy/backend/dialect"
)

// The values of Config.Kind.
const (
	// KindEngine is an inference server inside the operator's network.
	KindEngine = "engine"
	// KindProvider is a hosted API outside it.
	KindProvider = "provider"
)

// IsProvider reports whether the backend is a hosted API outside the operator's network. Such a backend learns nothing about
// the clients, and the clients learn nothing about the operator's account.
//
// Unless Config.Kind decides, a provider is a backend with its own API key that is no known engine, and that either has a
// publicly trusted certificate or serves a fallback model. The caller must not hold b.mu.
func (b *Backend) IsProvider() bool {
	if kind := *b.kind.Load(); kind != "" {
		return kind == KindProvider
	}
	if b.Dialect() != dialect.Generic || !b.HasKey() {
		return false
	}
	return b.hasPublicCertificate() || b.servesFallback()
}

// hasPublicCertificate reports whether the backend's certificate is verified against the system's CAs.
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

// SetFallbackModels tells the pool which models are fallbacks of others, for IsProvider. The pool keeps the list.
func (p *Pool) SetFallbackModels(models []string) { p.fallbackModels.Store(&models) }

// providerRequestHeaders are the request headers that a hosted API needs. A provider also gets clientSecrets, which its own key
// replaces, and loopHeader, which has only the random names of gateways.
var providerRequestHeaders = []string{
	"Content-Type", "Accept", "Accept-Encoding", "Anthropic-Version", "Anthropic-Beta", "Openai-Beta",
	"Sec-Websocket-Key", "Sec-Websocket-Version", "Sec-Websocket-Protocol", "Sec-Websocket-Extensions",
}

// providerResponseHeaders are the response headers that a client needs to read a provider's response, or to retry its request.
var providerResponseHeaders = []string{
	"Content-Type", "Content-Length", "Content-Encoding", "Content-Disposition", "Cache-Control", "Date",
	"Retry-After", "Retry-After-Ms", "X-Should-Retry",
	"Upgrade", "Sec-Websocket-Accept", "Sec-Websocket-Protocol", "Sec-Websocket-Extensions",
}

// filterRequestHeader returns the part of a client's header that the backend may get. It does not change header.
func (s *sender) filterRequestHeader(header http.Header) http.Header {
	if !s.isProvider() {
		return header
	}
	kept := http.Header{"User-Agent": {"kvca"}}
	hasKey := header.Get("Authorization")+header.Get("X-Api-Key")+header.Get("Api-Key") != "" // an organization belongs to a key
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

// withoutAccounts removes the subprotocols in which browsers send the headers OpenAI-Organization and OpenAI-Project.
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

// FilterResponseHeader removes a provider's cookies, account names, rate limits and other private headers from its response.
// The methods that send requests have already done that.
func (s *sender) FilterResponseHeader(header http.Header) {
	if s.isProvider() {
		maps.DeleteFunc(header, func(name string, _ []string) bool { return !slices.Contains(providerResponseHeaders, name) })
	}
}
