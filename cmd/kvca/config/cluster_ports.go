package config

import (
	"strings"
)

// closePorts decides whether the node has peers at all. The cluster's ports are open
// only where a setting asks for peers: a program that can connect to them, and is not
// kept out by a secret, can change the backends of the whole cluster.
func (c *Cluster) closePorts() {
	switch {
	case c.addressed || len(c.Join) > 0 || c.SecretFile != "":
	case c.AgentsFile != "":
		c.AgentsOnly = true
	default:
		c.Gossip = ""
	}
}

// warnOfOpenPorts tells what other programs can do at the cluster's ports, and which
// flag keeps them out. Ports on loopback are worth a warning where the node asks for a
// token or for keys, since they lead past both.
func (s *Settings) warnOfOpenPorts() {
	c, guards := &s.Cluster, s.guards()
	if c.Gossip == "" || c.AgentsOnly || c.SecretFile != "" || !c.open() && guards == "" {
		return
	}
	what, ports := "the cluster's ports are", c.Gossip+" and "+c.Link
	if c.CertFile != "" {
		what, ports = "gossip is", c.Gossip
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
func (s *Settings) guards() string {
	var list []string
	if s.Access.AdminTokenFile != "" {
		list = append(list, "the admin API's token")
	}
	if s.Access.KeysFile != "" {
		list = append(list, "an API key")
	}
	return strings.Join(list, " or ")
}
