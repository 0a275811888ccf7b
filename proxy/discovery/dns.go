package discovery

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/dns"
)

// dnsSource finds a backend at each address of a name.
type dnsSource struct {
	sourceStatus
	backendTemplate
	resolver dns.NameServers
	host     string
	port     uint16
	family   string
	interval time.Duration
}

func newDNS(spec, rest string, q *query, o Options) (Source, error) {
	host, text, err := net.SplitHostPort(rest)
	if err != nil || host == "" {
		return nil, errors.New("want dns://NAME:PORT")
	}
	s := &dnsSource{sourceStatus: newSourceStatus(spec, o), resolver: o.Resolver, host: host}
	s.backendTemplate, s.interval = q.readTemplate(host), q.readInterval()
	s.family = q.oneOf("family", "one", "one", "4", "6", "any")
	s.port, err = readPort(text)
	return s, errors.Join(err, q.err())
}

// Run asks for the addresses until ctx ends.
func (s *dnsSource) Run(ctx context.Context, found func([]backend.Config)) {
	s.poll(ctx, s.interval, s.lookup, found)
}

func (s *dnsSource) lookup(ctx context.Context) ([]backend.Config, error) {
	ips, err := s.resolver.LookupNetIP(ctx, "ip", s.host)
	if dns.NotFound(err) {
		s.warnUnusable(fmt.Errorf("%s has no address", s.host))
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("look up %s: %w", s.host, err)
	}
	s.warnUnusable(nil)
	for i := range ips {
		ips[i] = ips[i].Unmap()
	}
	slices.SortFunc(ips, netip.Addr.Compare)
	var list []backend.Config
	for _, ip := range ofFamily(s.family, slices.Compact(ips)) {
		list = append(list, s.at(ip.String(), s.port))
	}
	return list, nil
}

// ofFamily filters addresses by family. The default prefers IPv4, so that a dual-stack engine does
// not become two backends.
func ofFamily(family string, ips []netip.Addr) []netip.Addr {
	four := slices.DeleteFunc(slices.Clone(ips), netip.Addr.Is6)
	six := slices.DeleteFunc(slices.Clone(ips), netip.Addr.Is4)
	switch {
	case family == "any":
		return ips
	case family == "4", family == "one" && len(four) > 0:
		return four
	}
	return six
}

// srvSource finds a backend at each target of a name's SRV records. It ignores their priorities and
// weights, because the router balances load itself.
type srvSource struct {
	sourceStatus
	backendTemplate
	resolver dns.NameServers
	name     string
	interval time.Duration
}

func newSRV(spec, rest string, q *query, o Options) (Source, error) {
	if rest == "" || strings.ContainsAny(rest, ":/") {
		return nil, errors.New("want srv://NAME, such as srv://_http._tcp.vllm.default.svc.cluster.local")
	}
	s := &srvSource{sourceStatus: newSourceStatus(spec, o), resolver: o.Resolver, name: rest}
	s.backendTemplate, s.interval = q.readTemplate(""), q.readInterval()
	return s, q.err()
}

// Run asks for the records until ctx ends.
func (s *srvSource) Run(ctx context.Context, found func([]backend.Config)) {
	s.poll(ctx, s.interval, s.lookup, found)
}

func (s *srvSource) lookup(ctx context.Context) ([]backend.Config, error) {
	_, records, err := s.resolver.LookupSRV(ctx, "", "", s.name)
	if dns.NotFound(err) {
		s.warnUnusable(fmt.Errorf("%s has no SRV record", s.name))
		return nil, nil
	}
	if err != nil && len(records) == 0 {
		return nil, fmt.Errorf("look up SRV records of %s: %w", s.name, err)
	}
	s.warnUnusable(nil)
	var list []backend.Config
	for _, r := range records {
		if host := strings.TrimSuffix(r.Target, "."); host != "" && r.Port != 0 {
			list = append(list, s.at(host, r.Port))
		}
	}
	slices.SortFunc(list, func(a, b backend.Config) int { return strings.Compare(a.ID, b.ID) })
	return slices.CompactFunc(list, func(a, b backend.Config) bool { return a.ID == b.ID }), nil
}
