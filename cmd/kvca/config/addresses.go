package config

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"
)

// boundAddress is a listen address and the key that sets it.
type boundAddress struct{ key, address string }

// addresses returns the node's TCP listen addresses.
func (s *Settings) addresses() []boundAddress {
	list := []boundAddress{{"listen", s.Listen}, {"admin", s.Admin}}
	if s.Access.TrustedListen != "" {
		list = append(list, boundAddress{"trusted_listen", s.Access.TrustedListen})
	}
	if s.Access.Picker != "" {
		list = append(list, boundAddress{"picker", s.Access.Picker})
	}
	if s.Cluster.Gossip != "" {
		list = append(list, boundAddress{"gossip", s.Cluster.Gossip}, boundAddress{"link", s.Cluster.Link})
	}
	return list
}

// checkAddresses refuses two listeners at one address.
func (s *Settings) checkAddresses() (faults []error) {
	list := s.addresses()
	for i, a := range list {
		for _, b := range list[:i] {
			if sameAddress(a.address, b.address) {
				faults = append(faults, fmt.Errorf("%s: %s is also the address of %s: want another port", a.key, a.address, b.key))
				break
			}
		}
	}
	return faults
}

// sameAddress reports whether two listeners would collide. A wildcard host collides with every
// host.
func sameAddress(a, b string) bool {
	hostA, portA, errA := net.SplitHostPort(a)
	hostB, portB, errB := net.SplitHostPort(b)
	if errA != nil || errB != nil || portA != portB || portA == "0" {
		return false
	}
	return IsUnspecified(a) || IsUnspecified(b) || plainLoopback(hostA) == plainLoopback(hostB)
}

func plainLoopback(host string) string {
	if host == "localhost" {
		return "127.0.0.1"
	}
	return CanonicalHost(host)
}

// IsLoopback reports whether HOST:PORT is reachable only from this host.
func IsLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}

// IsUnspecified reports whether HOST:PORT binds every interface.
func IsUnspecified(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}

// CanonicalHost lowercases a host name and removes its trailing dot.
func CanonicalHost(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }

// resolveTimeout bounds the lookup of the node's own names.
const resolveTimeout = 10 * time.Second

// GossipAddresses resolves the bind and advertise addresses, because memberlist takes no names. A
// wildcard binds in the advertised address's family.
func (c *Cluster) GossipAddresses(ctx context.Context) (bind, advertise string, err error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	if advertise = c.Advertise; advertise != "" {
		if advertise, err = resolveIP(ctx, advertise); err != nil {
			return "", "", fmt.Errorf("--advertise: %w", err)
		}
	}
	host, port, err := net.SplitHostPort(c.Gossip)
	switch {
	case err != nil:
	case host != "":
		host, err = resolveIP(ctx, host)
	case strings.Contains(advertise, ":"):
		host = "::"
	default:
		host = "0.0.0.0"
	}
	if err != nil {
		return "", "", fmt.Errorf("--gossip: %w", err)
	}
	return net.JoinHostPort(host, port), advertise, nil
}

// resolveIP resolves a host to one IP address, preferring IPv4.
func resolveIP(ctx context.Context, host string) (string, error) {
	if _, err := netip.ParseAddr(host); err == nil {
		return host, nil
	}
	all, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return "", fmt.Errorf("%q has no address: %w: want one that peers can reach", host, err)
	}
	for _, ip := range all {
		if ip.Unmap().Is4() {
			return ip.Unmap().String(), nil
		}
	}
	return all[0].String(), nil
}
