package config

import (
	"strings"
)

// closePorts turns gossip off unless a setting asks for peers. Without a secret, any program that
// reaches the cluster's ports could change the backends.
func (c *Cluster) closePorts() {
	switch {
	case c.portsGiven || len(c.Join) > 0 || c.SecretFile != "":
	case c.AgentsFile != "":
		c.AgentsOnly = true
	default:
		c.Gossip = ""
	}
}

// warnOpenClusterPorts warns about cluster ports without a secret. On loopback it warns only if they
// bypass an admin token or API keys.
func (s *Settings) warnOpenClusterPorts() {
	c, guards := &s.Cluster, s.credentialNames()
	if c.Gossip == "" || c.AgentsOnly || c.SecretFile != "" || !c.onNetwork() && guards == "" {
		return
	}
	what, ports := "the cluster's ports are", c.Gossip+" and "+c.Link
	if c.CertFile != "" {
		what, ports = "gossip is", c.Gossip
	}
	who, harm := "whoever reaches "+ports, "can pose as a node"
	if !c.onNetwork() {
		who = "any program of this host that connects to " + ports
	}
	if guards != "" {
		harm += ", change backends and read prompts without " + guards
	}
	s.warn("%s neither encrypted nor authenticated: %s %s; set --cluster-secret-file", what, who, harm)
}

// credentialNames names the configured credentials, or returns "".
func (s *Settings) credentialNames() string {
	var list []string
	if s.Access.AdminTokenFile != "" {
		list = append(list, "the admin API's token")
	}
	if s.Access.KeysFile != "" {
		list = append(list, "an API key")
	}
	return strings.Join(list, " or ")
}
