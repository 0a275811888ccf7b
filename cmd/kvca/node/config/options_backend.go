package config

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"kvca/internal/document"
	"kvca/proxy/backend"
	"kvca/proxy/backend/discovery"
)

// MaxKeyBytes bounds files that hold a key.
const MaxKeyBytes = 64 << 10

// addBackend adds a backend given as [ID=]URL or as a mapping. Errors carry their keys' lines.
func (s *Settings) addBackend(v document.Value) (wrong []fault) {
	c, keyFile, faults := discovery.ReadBackend(v)
	s.warnIfWorldReadable("key of a backend", keyFile)
	s.warnIfWorldReadable("admin key of a backend", v.Of(discovery.AdminKeyFileKey).Text)
	s.warnIfWorldReadable("key of a backend's client certificate", c.ClientKeyFile)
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
			return []fault{{origin{line: v.Line}, "backend", fmt.Sprintf("%q has the id %s, as %q does: want a unique id", c.URL, c.ID, other.URL)}}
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
			s.warn("backends %s and %s are the same server, %s: it gets twice its share of the requests; keep one", id, b.ID, at)
			continue
		}
		first[at] = b.ID
	}
}

func (s *Settings) addGroupShare(group, text string) (again bool, err error) {
	percent, err := between(readFloat, 0, 100)(strings.TrimSpace(strings.TrimSuffix(text, "%")))
	if err != nil {
		return false, err
	}
	_, again = s.Proxy.GroupShares[group]
	s.Proxy.GroupShares[group] = percent
	return again, nil
}

// warnGroupsWithoutBackend warns about shares that no backend gets. backends are all that the node
// will have.
func (s *Settings) warnGroupsWithoutBackend(backends []backend.Config) {
	for _, group := range slices.Sorted(maps.Keys(s.Proxy.GroupShares)) {
		if !slices.ContainsFunc(backends, func(b backend.Config) bool { return b.Group == group }) {
			s.warn("--group-share lists the group %s, which no listed backend is in: the others get its share until one is added", group)
		}
	}
}

// checkGroupNames rejects a canary rollout whose share and backends spell its group differently,
// since those backends would get ordinary traffic. Either half alone is a usual step of a canary
// rollout. So is a group without a share that stands for the old side, if there are no ungrouped
// backends.
func (s *Settings) checkGroupNames() []error {
	groups := make(map[string]bool)
	for _, b := range s.Backends {
		groups[b.Group] = true
	}
	for _, spec := range s.Discover {
		if strings.HasPrefix(spec, "file:") || strings.HasPrefix(spec, "pool:") {
			return nil // its entries may name any group
		}
		groups[parametersOf(spec).Get("group")] = true
	}
	empty := slices.DeleteFunc(slices.Sorted(maps.Keys(s.Proxy.GroupShares)), func(group string) bool { return groups[group] })
	unshared := slices.DeleteFunc(slices.Sorted(maps.Keys(groups)), func(group string) bool {
		_, hasShare := s.Proxy.GroupShares[group]
		return hasShare || group == ""
	})
	if !groups[""] || len(empty) == 0 || len(unshared) == 0 {
		return nil
	}
	return []error{fmt.Errorf("group_share: no backend is in the group %s, and the group %s has no share, so it would get ordinary traffic: want the same name in both places, or a share for %[2]s",
		empty[0], unshared[0])}
}

// warnGroupsWithoutShare warns once about each group of listed backends that no share limits.
func (s *Settings) warnGroupsWithoutShare(backends []backend.Config) {
	warned := make(map[string]bool)
	for _, b := range backends {
		if _, hasShare := s.Proxy.GroupShares[b.Group]; b.Group != "" && !hasShare && !warned[b.Group] {
			warned[b.Group] = true
			s.warn("the group %s has no share, so its backends get ordinary traffic: set --group-share %[1]s=PERCENT, or remove their key group", b.Group)
		}
	}
}

// parametersOf returns what follows the ? in a value of --discover. That option reports its errors.
func parametersOf(spec string) url.Values {
	_, query, _ := strings.Cut(spec, "?")
	values, _ := url.ParseQuery(query)
	return values
}

func (s *Settings) backendOptions() []*Option {
	return []*Option{
		newOption("backend", "inference server to route to; in a file also a mapping of "+strings.Join(discovery.BackendKeys(), ", ")).
			mappings("[ID=]URL", s.addBackend).reloadable(),
		newOption("group-share", "percentage of each model's conversations that a group of backends gets, for a canary release; the other backends get the rest; use the same value on all nodes").
			pairs("GROUP", "PERCENT", false, s.addGroupShare).reloadable(),
		newOption("max-connections", "limit on connections to one backend; control requests have their own").
			count(&s.Pool.MaxConns, 1, 1<<20).withDefault("1024"),
		newOption("health-interval", "time between two health checks of a backend").
			duration(&s.Pool.HealthInterval, 10*time.Millisecond, time.Hour).withDefault("2s"),
		newOption("connect-timeout", "timeout for a backend's DNS lookup, and for connecting to it; the timeout for the TLS handshake is --lost-after").
			duration(&s.Pool.ConnectTimeout, time.Millisecond, time.Hour).withDefault("2s"),
		newOption("lost-after", "how long a backend may be unresponsive, even at /v1/models, or make no progress, before its requests are retried elsewhere or ended").
			duration(&s.Pool.LostAfter, time.Second, day).withDefault("45s"),
		newOption("header-timeout", "timeout for a backend's response headers; 0 for none, since a queued prefill may take minutes").
			duration(&s.Pool.HeaderTimeout, 0, day).withDefault("0s"),
	}
}

func (s *Settings) discoveryOptions() []*Option {
	return []*Option{
		newOption("discover", "service discovery for backends: file:PATH, dns://NAME:PORT, srv://NAME, pool://[NAMESPACE/]NAME or k8s://[NAMESPACE/]SERVICE[:PORT]; append settings for all its backends as ?KEY=VALUE").
			list("SPEC", func(v string) error {
				s.Discover = append(s.Discover, v)
				_, err := discovery.Parse(v, discovery.Options{})
				return err
			}),
		newOption("zone", "this node's zone; backends in another zone cost --cross-zone-cost more").
			text("NAME", &s.Pool.Zone, notEmpty).defaultNote("none"),
		newOption("cross-zone-cost", "extra routing cost of a backend in another zone, as the equivalent number of uncached prompt bytes").
			value("BYTES", store(&s.Router.Cost.CrossZone, between(readFloat, 0, 1<<40))).withDefault("4096"),
	}
}
