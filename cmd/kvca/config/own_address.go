package config

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// This file finds the address that a node tells its peers, if a cluster port binds every interface and --advertise is not given.
//
// Say a host has 10.0.0.2 and Docker's 172.17.0.1. With --join 10.0.0.1:7946 it takes 10.0.0.2, since its route to that peer starts
// there. Without --join it can't choose between the two, and refuses to start.

// maxJoinRoutes bounds the addresses of one name in --join whose routes are looked up.
const maxJoinRoutes = 16

// network is what findAddress asks of the host.
type network interface {
	// resolve returns the addresses of one value of --join, or none if it does not resolve.
	resolve(ctx context.Context, join string) []netip.Addr
	// sourceFor returns the local address of the route to a peer. ok is false if there is no route.
	sourceFor(ctx context.Context, peer netip.Addr) (local netip.Addr, ok bool)
	// addresses returns those of the interfaces that are up.
	addresses() []netip.Addr
}

// wildcard returns the key and the address of a cluster port that needs findAddress, or "" if none does.
func (c *Cluster) wildcard() (key, address string) {
	switch {
	case c.Gossip == "" || c.Advertise != "":
	case IsUnspecified(c.Gossip):
		return "gossip", c.Gossip
	case IsUnspecified(c.Link):
		return "link", c.Link
	}
	return "", ""
}

// FindAdvertise returns the address to use in place of --advertise, or "" if the node needs none. It takes up to ten seconds for the
// names in --join. The error lists the candidates if the choice is not clear.
func (c *Cluster) FindAdvertise(ctx context.Context) (string, error) {
	key, _ := c.wildcard()
	if key == "" {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	address, err := c.findAddress(ctx, hostNetwork{})
	if err != nil {
		return "", fmt.Errorf("--%s: %w", key, err)
	}
	return address, nil
}

func (c *Cluster) findAddress(ctx context.Context, host network) (string, error) {
	for _, own := range []string{c.Gossip, c.Link} {
		if !IsUnspecified(own) && !IsLoopback(own) { // peers get one host for both ports
			name, _, _ := net.SplitHostPort(own)
			return name, nil
		}
	}
	_, bound := c.wildcard()
	prefersIPv6 := strings.HasPrefix(bound, "[")
	candidates := preferFamily(c.joinRoutes(ctx, host), prefersIPv6)
	if len(candidates) == 0 {
		candidates = preferFamily(filterAddresses(host.addresses(), netip.Addr.IsPrivate), prefersIPv6)
	}
	if len(candidates) == 1 {
		return candidates[0].String(), nil
	}
	if len(candidates) == 0 {
		candidates = filterAddresses(host.addresses(), netip.Addr.IsGlobalUnicast)
	}
	choices := "it has none but loopback"
	if len(candidates) > 0 {
		choices = "it has " + strings.Trim(strings.ReplaceAll(fmt.Sprint(candidates), " ", ", "), "[]")
	}
	return "", fmt.Errorf("%q binds every interface, so peers can't dial it: want --advertise with this host's address; %s", bound, choices)
}

// joinRoutes returns the local addresses by which the host reaches --join. Loopback counts only if all of --join says so in so many words,
// since many hosts resolve their own name to it.
func (c *Cluster) joinRoutes(ctx context.Context, host network) (routes []netip.Addr) {
	staysOnHost := !slices.ContainsFunc(c.Join, func(join string) bool { return !IsLoopback(join) })
	for _, join := range c.Join {
		peers := host.resolve(ctx, join)
		for _, peer := range peers[:min(len(peers), maxJoinRoutes)] {
			if local, ok := host.sourceFor(ctx, peer); ok && (local.IsGlobalUnicast() || staysOnHost) {
				routes = append(routes, local)
			}
		}
	}
	return routes
}

func filterAddresses(all []netip.Addr, keep func(netip.Addr) bool) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(all), func(a netip.Addr) bool { return !keep(a) })
}

// preferFamily returns the distinct addresses of one family, or those of the other if there are none.
func preferFamily(all []netip.Addr, ipv6 bool) []netip.Addr {
	if preferred := filterAddresses(all, func(a netip.Addr) bool { return a.Is6() == ipv6 }); len(preferred) > 0 {
		all = preferred
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// hostNetwork is the network of this host.
type hostNetwork struct{}

func (hostNetwork) resolve(ctx context.Context, join string) []netip.Addr {
	name, _, _ := net.SplitHostPort(join)
	if service, isSRV := strings.CutPrefix(join, "srv://"); isSRV {
		_, records, _ := net.DefaultResolver.LookupSRV(ctx, "", "", service)
		if len(records) == 0 {
			return nil
		}
		name = records[0].Target
	}
	all, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", name) // the node logs such an error when it joins
	return all
}

// sourceFor connects a UDP socket, which chooses a route and sends nothing.
func (hostNetwork) sourceFor(ctx context.Context, peer netip.Addr) (netip.Addr, bool) {
	const anyPort = 9
	conn, err := new(net.Dialer).DialContext(ctx, "udp", netip.AddrPortFrom(peer.Unmap(), anyPort).String())
	if err != nil {
		return netip.Addr{}, false
	}
	defer conn.Close()
	local, err := netip.ParseAddrPort(conn.LocalAddr().String())
	return local.Addr().Unmap(), err == nil
}

func (hostNetwork) addresses() (all []netip.Addr) {
	interfaces, _ := net.Interfaces() // without any, the caller asks for --advertise
	for _, i := range interfaces {
		if i.Flags&net.FlagUp == 0 || i.Flags&net.FlagRunning == 0 {
			continue
		}
		addresses, _ := i.Addrs()
		for _, a := range addresses {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil {
				all = append(all, prefix.Addr().Unmap())
			}
		}
	}
	return all
}
