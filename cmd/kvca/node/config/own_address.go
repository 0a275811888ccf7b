package config

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// maxJoinRoutes bounds the addresses of one name in --join whose routes are looked up.
const maxJoinRoutes = 16

// network is what findAddress asks of the host.
type network interface {
	// resolve returns the addresses of one value of --join, or none if it does not resolve.
	resolve(ctx context.Context, join string) []netip.Addr
	// sourceFor returns the local address of the route to a peer. ok is false if there is no route.
	sourceFor(ctx context.Context, peer netip.Addr) (local netip.Addr, ok bool)
	// addresses returns the addresses of the interfaces that are up.
	addresses() ([]hostAddress, error)
}

// hostAddress is an address with the name of its interface.
type hostAddress struct {
	netip.Addr
	interfaceName string
}

// localBridges begin the names that Docker, Podman, libvirt, LXC and the plugins of Kubernetes give
// to bridges which no other host reaches.
var localBridges = []string{"docker", "br-", "podman", "virbr", "lxcbr", "lxdbr", "incusbr", "cni"}

// isSafeToAdvertise is false for a local bridge, and for a public address, which the operator must
// choose.
func (a hostAddress) isSafeToAdvertise() bool {
	return a.IsPrivate() && !slices.ContainsFunc(localBridges, func(prefix string) bool { return strings.HasPrefix(a.interfaceName, prefix) })
}

// wildcard returns the key and the address of a cluster port that needs findAddress, or "" if none
// does.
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

// FindAdvertise returns the address to use in place of --advertise, or "" if the node needs none.
// It takes up to ten seconds for the names in --join. The error lists the candidates if the choice
// is not clear.
//
// Say a host has 10.0.0.2 and Docker's 172.17.0.1. With --join 10.0.0.1:7946 it takes 10.0.0.2,
// since its route to that peer starts there. Without --join it can't choose between the two, and
// refuses to start. It does so too if its own address is a public one.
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
	routes := preferFamily(c.joinRoutes(ctx, host), prefersIPv6)
	if len(routes) == 1 {
		return routes[0].String(), nil
	}
	problem := fmt.Sprintf("%q binds every interface, so peers can't dial it: want --advertise with this host's address", bound)
	if len(routes) > 1 {
		return "", fmt.Errorf("%s; it has %s", problem, listAddresses(routes))
	}
	own, err := host.addresses()
	if err != nil {
		return "", fmt.Errorf("%s; its interfaces can't be listed (under systemd, RestrictAddressFamilies needs AF_NETLINK): %w", problem, err)
	}
	var all []netip.Addr
	for _, a := range own {
		if a.IsGlobalUnicast() {
			all = append(all, a.Addr)
		}
	}
	if candidates := preferFamily(slices.Clone(all), prefersIPv6); len(candidates) == 1 &&
		slices.ContainsFunc(own, func(a hostAddress) bool { return a.Addr == candidates[0] && a.isSafeToAdvertise() }) {
		return candidates[0].String(), nil
	}
	return "", fmt.Errorf("%s; it has %s", problem, cmp.Or(listAddresses(all), "none but loopback"))
}

func listAddresses(all []netip.Addr) string {
	return strings.Trim(strings.ReplaceAll(fmt.Sprint(all), " ", ", "), "[]")
}

// joinRoutes returns the local addresses by which the host reaches --join. Loopback counts only if
// all of --join explicitly says so, since many hosts resolve their own name to it.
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

// preferFamily returns the distinct addresses of one family, or the addresses of the other if there
// are none.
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
	// The node logs such an error when it joins.
	all, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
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

func (hostNetwork) addresses() (all []hostAddress, err error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	for _, i := range interfaces {
		if i.Flags&net.FlagUp == 0 || i.Flags&net.FlagRunning == 0 {
			continue
		}
		addresses, err := i.Addrs()
		if err != nil {
			return nil, err
		}
		for _, a := range addresses {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil {
				all = append(all, hostAddress{prefix.Addr().Unmap(), i.Name})
			}
		}
	}
	return all, nil
}
