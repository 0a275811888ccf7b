package config

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// fakeHost is a host that has a route to each of its own networks, and to nothing else.
type fakeHost []netip.Prefix

func (h fakeHost) resolve(_ context.Context, join string) (all []netip.Addr) {
	name, _, _ := net.SplitHostPort(join)
	names := map[string]string{"localhost": "127.0.0.1 ::1", "itself": "127.0.1.1", "peers": "10.0.0.1 10.0.0.3 fd00::1"}
	for text := range strings.FieldsSeq(name + " " + names[name]) {
		if address, err := netip.ParseAddr(text); err == nil {
			all = append(all, address)
		}
	}
	return all
}

func (h fakeHost) sourceFor(_ context.Context, peer netip.Addr) (netip.Addr, bool) {
	for _, own := range h {
		if own.Contains(peer) {
			return own.Addr(), true
		}
	}
	return netip.Addr{}, false
}

// addresses lists the host's addresses, with Docker's network on the interface docker0.
func (h fakeHost) addresses() (all []hostAddress, err error) {
	for _, own := range h {
		name := "eth0"
		if strings.HasPrefix(own.String(), "172.17.") {
			name = "docker0"
		}
		all = append(all, hostAddress{own.Addr(), name})
	}
	return all, nil
}

// sandboxedHost is not allowed to list its interfaces.
type sandboxedHost struct{ fakeHost }

func (sandboxedHost) addresses() ([]hostAddress, error) { return nil, syscall.EAFNOSUPPORT }

func TestErrorInListingTheInterfacesIsShown(t *testing.T) {
	_, err := (&Cluster{Gossip: ":7946", Link: ":7947"}).findAddress(t.Context(), sandboxedHost{})
	if !errors.Is(err, syscall.EAFNOSUPPORT) || !strings.Contains(err.Error(), "--advertise") {
		t.Errorf("got %v", err)
	}
}

func TestSystemdUnitLetsTheNodeListItsInterfaces(t *testing.T) {
	unit, err := os.ReadFile("../../../../deploy/kvca.service")
	if !regexp.MustCompile(`(?m)^RestrictAddressFamilies=.*\bAF_NETLINK\b`).Match(unit) {
		t.Errorf("the unit does not allow AF_NETLINK; error: %v", err)
	}
}

func TestNodeFindsItsOwnAddressOrListsTheCandidates(t *testing.T) {
	const docker = "10.0.0.2/24 172.17.0.1/16"
	for _, c := range []struct{ name, host, gossip, join, want string }{
		{"the route to a peer", docker, "0.0.0.0:7946", "10.0.0.1:7946", "10.0.0.2"},
		{"a public route", "203.0.113.2/24 172.17.0.1/16", ":7946", "203.0.113.1:7946", "203.0.113.2"},
		{"a name of many", docker + " fd00::2/64", ":7946", "peers:7946", "10.0.0.2"},
		{"IPv6", docker + " fd00::2/64", "[::]:7946", "peers:7946", "fd00::2"},
		{"its own name on loopback", docker, ":7946", "itself:7946 unknown:7946 10.0.0.1:7946", "10.0.0.2"},
		{"a cluster on one host", docker, ":7946", "localhost:7946 127.0.0.1:7956", "127.0.0.1"},
		{"the only one of its family", "10.0.0.2/24 fd00::2/64", ":7946", "", "10.0.0.2"},
		{"a private and a public one", "10.0.0.2/24 203.0.113.2/24", ":7946", "", "it has 10.0.0.2, 203.0.113.2"},
		{"a public one and a bridge", "203.0.113.2/24 172.17.0.1/16", ":7946", "", "it has 203.0.113.2, 172.17.0.1"},
		{"a bridge beside IPv6", "2001:db8::2/64 172.17.0.1/16", ":7946", "", "it has 2001:db8::2, 172.17.0.1"},
		{"a name that does not resolve yet", "10.0.0.2/24", ":7946", "unknown:7946", "10.0.0.2"},
		{"the other port's", docker, "172.17.0.1:7946", "10.0.0.1:7946", "172.17.0.1"},
		{"two private ones", docker, "0.0.0.0:7946", "", `"0.0.0.0:7946" binds every interface, so peers can't dial it: want --advertise with this host's address; it has 10.0.0.2, 172.17.0.1`},
		{"two routes", docker, ":7946", "10.0.0.1:7946 172.17.0.2:7946", "it has 10.0.0.2, 172.17.0.1"},
		{"only a public one", "203.0.113.2/24", ":7946", "", "it has 203.0.113.2"},
		{"no network", "", ":7946", "", "it has none but loopback"},
	} {
		var host fakeHost
		for text := range strings.FieldsSeq("127.0.0.1/8 ::1/128 " + c.host) {
			host = append(host, netip.MustParsePrefix(text))
		}
		got, err := (&Cluster{Gossip: c.gossip, Link: ":7947", Join: strings.Fields(c.join)}).findAddress(t.Context(), host)
		if wantsError := strings.Contains(c.want, "it has"); wantsError != (err != nil) || err == nil && got != c.want || err != nil && !strings.HasSuffix(err.Error(), c.want) {
			t.Errorf("%s: got %q and %v, want %q", c.name, got, err, c.want)
		}
	}
}

func TestRouteToLoopbackIsFoundOnThisHost(t *testing.T) {
	s, err := Check(Sources{Flags: map[string][]string{"gossip": {":0"}, "link": {":0"}, "insecure-cluster": {"true"}, "join": {"127.0.0.1:7946"}}})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := s.Cluster.FindAdvertise(t.Context()); got != "127.0.0.1" {
		t.Errorf("got %q and %v", got, err)
	}
}
