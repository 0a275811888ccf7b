package discovery

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/dns"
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
var kinds = map[string]func(spec, rest string, q *query, o Options) (Source, error){
	"file": newFile,
	"dns":  newDNS,
	"srv":  newSRV,
	"k8s":  newKubernetes,
	"pool": newInferencePool,
}

const wantSpec = "want file:PATH, dns://NAME:PORT, srv://NAME, pool://[NAMESPACE/]NAME or k8s://[NAMESPACE/]SERVICE[:PORT]"

// Parse returns the source for a spec, without contacting it. The forms are file:PATH,
// dns://NAME:PORT, srv://NAME, pool://[NAMESPACE/]NAME and k8s://[NAMESPACE/]SERVICE[:PORT]. All but
// the first take common backend settings as ?KEY=VALUE&....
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
		return nil, fmt.Errorf("discover: %q names no known source: %s", spec, wantSpec)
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
	q := &query{values: values, log: o.Logger}
	s, err := kind(spec, rest, q, o)
	if q.secret {
		spec, _, _ = strings.Cut(spec, "?")
	}
	if err != nil {
		return nil, fmt.Errorf("discover: %q: %w", spec, err)
	}
	return s, nil
}
