package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"
)

// closePorts decides whether the node has peers at all. The cluster's ports are open
// only where a setting asks for peers: a program that can connect to them, and is not
// kept out by a secret, can change the backends of the whole cluster.
func (c *clusterSettings) closePorts() {
	switch {
	case c.addressed || len(c.join) > 0 || c.secretFile != "":
	case c.agentsFile != "":
		c.agentsOnly = true
	default:
		c.gossip = ""
	}
}

// warnOfOpenPorts tells what other programs can do at the cluster's ports, and which
// flag keeps them out. Ports on loopback are worth a warning where the node asks for a
// token or for keys, since they lead past both.
func (s *settings) warnOfOpenPorts() {
	c, guards := &s.cluster, s.guards()
	if c.gossip == "" || c.agentsOnly || c.secretFile != "" || !c.open() && guards == "" {
		return
	}
	what, ports := "the cluster's ports are", c.gossip+" and "+c.link
	if c.certFile != "" {
		what, ports = "gossip is", c.gossip
	}
	who, harm := "whoever reaches "+ports, "can pose as a node"
	if !c.open() {
		who = "any program of this host that connects to " + ports
	}
	if guards != "" {
		harm += ", change backends and read prompts without " + guards
	}
	s.warn("%s neither encrypted nor authenticated: %s %s; set --cluster-secret-file", what, who, harm)
}

// guards names what else keeps strangers from backends and prompts; "" for nothing.
func (s *settings) guards() string {
	var list []string
	if s.front.adminToken != "" {
		list = append(list, "the admin API's token")
	}
	if s.front.keys != "" {
		list = append(list, "an API key")
	}
	return strings.Join(list, " or ")
}

// unsharedKey encrypts gossip with a key that no other node has, so that none can join.
type unsharedKey []byte

func newUnsharedKey() unsharedKey {
	key := make(unsharedKey, 32)
	rand.Read(key) //nolint:errcheck // never fails
	return key
}

// GossipKeys gives the one key.
func (k unsharedKey) GossipKeys() (primary []byte, all [][]byte) { return k, [][]byte{k} }

// resolveLimit bounds the search for the addresses of the node's own names.
const resolveLimit = 10 * time.Second

// gossipAddresses are where gossip is bound and what peers are told, both as IP addresses:
// gossip knows no names. Every interface is bound in the family of the advertised address.
func (c *clusterSettings) gossipAddresses(ctx context.Context) (bind, advertise string, err error) {
	ctx, cancel := context.WithTimeout(ctx, resolveLimit)
	defer cancel()
	if advertise = c.advertise; advertise != "" {
		if advertise, err = ipOf(ctx, advertise); err != nil {
			return "", "", fmt.Errorf("--advertise: %w", err)
		}
	}
	host, port, err := net.SplitHostPort(c.gossip)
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
