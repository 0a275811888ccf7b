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

	"kvca/internal/dns"
	"kvca/proxy/backend"
)

// dnsSource polls name servers.
type dnsSource struct {
	sourceStatus
	backendTemplate
	resolver dns.NameServers
	interval time.Duration
	lookup   func(context.Context) ([]backend.Config, error)
}

// Run repeats the lookup until ctx ends, and passes found the whole list at first and after each
// change. A lookup that fails leaves the last list in effect. A name that does not exist is not a
// failure: it gives a warning and an empty list.
func (s *dnsSource) Run(ctx context.Context, found func([]backend.Config)) {
	s.poll(ctx, s.interval, s.lookup, found)
}

// newDNS finds a backend at each address of a name.
func newDNS(spec, rest string, q *specOptions, o Options) (Source, error) {
	host, text, err := net.SplitHostPort(rest)
	if err != nil || host == "" {
		return nil, errors.New("want dns://NAME:PORT")
	}
	s := &dnsSource{sourceStatus: newSourceStatus(spec, o), resolver: o.Resolver, backendTemplate: q.readTemplate(host), interval: q.readInterval()}
	family := q.oneOf("family", "one", "one", "4", "6", "any")
	port, err := readPort(text)
	s.lookup = func(ctx context.Context) ([]backend.Config, error) {
		return s.lookupAddresses(ctx, host, uint16(port), family)
	}
	return s, errors.Join(err, q.err())
}

func (s *dnsSource) lookupAddresses(ctx context.Context, host string, port uint16, family string) ([]backend.Config, error) {
	ips, err := s.resolver.LookupNetIP(ctx, "ip", host)
	if dns.NotFound(err) {
		s.warnUnusable(missingError{fmt.Errorf("%s has no address", host)})
		return nil, nil
	}
	if err != nil {
		return nil, unreachableError{fmt.Errorf("look up %s: %w", host, err)}
	}
	s.warnUnusable(nil)
	for i := range ips {
		ips[i] = ips[i].Unmap()
	}
	slices.SortFunc(ips, netip.Addr.Compare)
	var list []backend.Config
	for _, ip := range ofFamily(family, slices.Compact(ips)) {
		list = append(list, s.at(ip.String(), port))
	}
	return list, nil
}

// ofFamily filters addresses by family. The default, "one", prefers IPv4, so that a dual-stack
// engine does not become two backends.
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

// newSRV finds a backend at each target of a name's SRV records. It ignores their priorities and
// weights, because the router balances load itself.
func newSRV(spec, rest string, q *specOptions, o Options) (Source, error) {
	if rest == "" || strings.ContainsAny(rest, ":/") {
		return nil, errors.New("want srv://NAME, such as srv://_http._tcp.vllm.default.svc.cluster.local")
	}
	s := &dnsSource{sourceStatus: newSourceStatus(spec, o), resolver: o.Resolver, backendTemplate: q.readTemplate(""), interval: q.readInterval()}
	s.lookup = func(ctx context.Context) ([]backend.Config, error) { return s.lookupSRV(ctx, rest) }
	return s, q.err()
}

func (s *dnsSource) lookupSRV(ctx context.Context, name string) ([]backend.Config, error) {
	_, records, err := s.resolver.LookupSRV(ctx, "", "", name)
	if dns.NotFound(err) {
		s.warnUnusable(missingError{fmt.Errorf("%s has no SRV record", name)})
		return nil, nil
	}
	if err != nil && len(records) == 0 {
		return nil, unreachableError{fmt.Errorf("look up SRV records of %s: %w", name, err)}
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
