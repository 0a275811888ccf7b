package config

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"
)

// fakeHost has a route to each network of its own, and to nothing else.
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

func (h fakeHost) addresses() (all []netip.Addr) {
	for _, own := range h {
		all = append(all, own.Addr())
	}
	return all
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
		{"the only private one", "10.0.0.2/24 203.0.113.2/24 fd00::2/64", ":7946", "", "10.0.0.2"},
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
	s, err := Check(Sources{Flags: map[string][]string{"gossip": {":0"}, "link": {":0"}, "join": {"127.0.0.1:7946"}}})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := s.Cluster.FindAdvertise(t.Context()); got != "127.0.0.1" {
		t.Errorf("got %q and %v", got, err)
	}
}
