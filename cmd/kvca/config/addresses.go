package config

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"
)

// boundAddress is an address that the node listens at, by the key that sets it.
type boundAddress struct{ key, address string }

// addresses are all that the node listens at by TCP.
func (s *Settings) addresses() []boundAddress {
	list := []boundAddress{{"listen", s.Listen}, {"admin", s.Admin}}
	if s.Access.TrustedListen != "" {
		list = append(list, boundAddress{"trusted_listen", s.Access.TrustedListen})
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
				faults = append(faults, fmt.Errorf("%s: %s is the address of %s too: want another port", a.key, a.address, b.key))
				break
			}
		}
	}
	return faults
}

// sameAddress is whether only one of two listeners can have its address. Every interface
// takes the port on all of them.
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

// IsLoopback is whether only this host reaches an address.
func IsLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}

func IsUnspecified(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}

// CanonicalHost is a host in the one spelling that is compared.
func CanonicalHost(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }

// resolveLimit bounds the search for the addresses of the node's own names.
const resolveLimit = 10 * time.Second

// GossipAddresses are where gossip is bound and what peers are told, both as IP addresses:
// gossip knows no names. Every interface is bound in the family of the advertised address.
func (c *Cluster) GossipAddresses(ctx context.Context) (bind, advertise string, err error) {
	ctx, cancel := context.WithTimeout(ctx, resolveLimit)
	defer cancel()
	if advertise = c.Advertise; advertise != "" {
		if advertise, err = ipOf(ctx, advertise); err != nil {
			return "", "", fmt.Errorf("--advertise: %w", err)
		}
	}
	host, port, err := net.SplitHostPort(c.Gossip)
	switch {
	case err != nil:
	case host != "":
		host, err = ipOf(ctx, host)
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

// ipOf is an address as it is, or the first one of a name, of IPv4 where there is one.
func ipOf(ctx context.Context, host string) (string, error) {
	if _, err := netip.ParseAddr(host); err == nil {
		return host, nil
	}
	all, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return "", fmt.Errorf("%q has no address: %w: want one that peers reach this node by", host, err)
	}
	for _, ip := range all {
		if ip.Unmap().Is4() {
			return ip.Unmap().String(), nil
		}
	}
	return all[0].String(), nil
}
