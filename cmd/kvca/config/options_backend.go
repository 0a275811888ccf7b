package config

import (
	"fmt"
	"strings"
	"time"

	"kvca/proxy/discovery"
	"kvca/proxy/document"
)

// MaxKeyBytes bounds files that hold a key.
const MaxKeyBytes = 64 << 10

// addBackend adds a backend given as [ID=]URL or as a mapping. Faults carry their keys' lines.
func addBackend(s *Settings, v document.Value) (wrong []fault) {
	c, keyFile, faults := discovery.ReadBackend(v)
	s.warnIfWorldReadable("key of a backend", keyFile)
	for _, f := range faults {
		switch {
		case f.Key == "": // of the value as a whole
			wrong = append(wrong, fault{origin{line: f.Line}, "backend", f.Text})
		case f.Line == 0: // of a flag or a variable
			wrong = append(wrong, fault{key: "backend", text: f.Key + ": " + f.Text})
		default:
			wrong = append(wrong, fault{origin{line: f.Line}, "backend: " + f.Key, f.Text})
		}
	}
	if len(faults) > 0 {
		return wrong
	}
	for _, other := range s.Backends {
		if other.ID == c.ID {
			return []fault{{origin{line: v.Line}, "backend", fmt.Sprintf("%q has the id %s, as %q does: want an id of its own", c.URL, c.ID, other.URL)}}
		}
	}
	s.Backends = append(s.Backends, c)
	return nil
}

// warnDuplicateServers warns about one server under two IDs, which would get twice its share.
func (s *Settings) warnDuplicateServers() {
	first := make(map[string]string, len(s.Backends))
	for _, b := range s.Backends {
		at := b.Address()
		if id := first[at]; id != "" {
			s.warn("backends %s and %s are one server, %s: it gets twice its share of the requests; keep one", id, b.ID, at)
			continue
		}
		first[at] = b.ID
	}
}

func backendOptions() []*Option {
	return []*Option{
		{
			Name: "backend", Reloadable: true, Placeholder: "[ID=]URL", Repeats: true,
			Usage:    "inference server to route to; in a file also a mapping of " + strings.Join(discovery.BackendKeys(), ", "),
			setValue: addBackend,
		},
		{
			Name: "max-connections", Placeholder: "N", def: "1024", Usage: "limit on connections to one backend",
			set: number(readCount, func(s *Settings) *int { return &s.Pool.MaxConns }, 1, 1<<20),
		},
		{
			Name: "health-interval", Placeholder: "DURATION", def: "2s", Usage: "time between two health checks of a backend",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Pool.HealthInterval }, 10*time.Millisecond, time.Hour),
		},
		{
			Name: "connect-timeout", Placeholder: "DURATION", def: "2s",
			Usage: "timeout for each of name lookup, connect and TLS handshake with a backend",
			set:   durationBetween(func(s *Settings) *time.Duration { return &s.Pool.ConnectTimeout }, time.Millisecond, time.Hour),
		},
		{
			Name: "header-timeout", Placeholder: "DURATION", def: "0s",
			Usage: "timeout for a backend's response headers; 0 for none, since a queued prefill may take minutes",
			set:   durationBetween(func(s *Settings) *time.Duration { return &s.Pool.HeaderTimeout }, 0, day),
		},
	}
}

func discoveryOptions() []*Option {
	return []*Option{
		{
			Name: "discover", Placeholder: "SPEC", Repeats: true,
			Usage: "source of backends: file:PATH, dns://NAME:PORT, srv://NAME or k8s://[NAMESPACE/]SERVICE[:PORT]; common settings follow as ?KEY=VALUE",
			set: func(s *Settings, v string) error {
				s.Discover = append(s.Discover, v)
				_, err := discovery.Parse(v, discovery.Options{})
				return err
			},
		},
		{
			Name: "zone", Placeholder: "NAME", DefaultNote: "none", Usage: "where this node runs; backends of another zone cost --cross-zone-cost more",
			set: text(func(s *Settings) *string { return &s.Pool.Zone }, notEmpty),
		},
		{
			Name: "cross-zone-cost", Placeholder: "BYTES", def: "4096", Usage: "extra cost of a backend in another zone, in bytes of prompt",
			set: number(readFloat, func(s *Settings) *float64 { return &s.Router.Cost.CrossZone }, 0, 1<<40),
		},
	}
}
