// Package production writes the setup of `kvca init`: a directory for each node's /etc/kvca, one
// for nginx, and a first API key.
//
//	kvca-setup/gw-1/       kvca.yaml, keys.yaml, the secrets, the certificate
//	kvca-setup/gw-2/       the same, with its own kvca.yaml
//	kvca-setup/nginx/      kvca.conf, the certificate
//	kvca-setup/client.key
//
// Each node gets all files, so any of them can start and serve alone.
package production

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"kvca/cmd/kvca/node/config"
)

// Setup is what the operator has said about the hosts and engines.
type Setup struct {
	// Folder must not exist yet.
	Folder string
	Nodes  []Node
	// Proxies are the addresses from which nginx reaches the nodes.
	Proxies []netip.Addr
	// Backends and Discover are values of the flags of kvca serve.
	Backends, Discover []string
	// Tenant gets the first key.
	Tenant string
	// TLS is nil if TLS ends at nginx.
	TLS *TLS
}

// TLS is the certificate of nginx and of all nodes.
type TLS struct {
	// Chain and Key are in PEM. So is Authority, which is nil if the system knows the certificate's
	// CA.
	Chain, Key, Authority []byte
	// Names are the certificate's DNS names, at least one.
	Names []string
}

// Host returns a host name for which the certificate is valid.
func (t *TLS) Host() string {
	if i := slices.IndexFunc(t.Names, func(name string) bool { return !strings.HasPrefix(name, "*") }); i >= 0 {
		return t.Names[i]
	}
	return strings.Replace(t.Names[0], "*", "kvca", 1)
}

// Node is a gateway. Host is the IP address or the DNS name at which nginx and the other nodes
// reach it.
type Node struct{ Name, Host string }

// plainName is safe as a directory's name, in a shell and in nginx's configuration.
var plainName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$`)

// ParseNode reads [NAME=]HOST. A node without a name is called gw-NUMBER.
func ParseNode(text string, number int) (Node, error) {
	name, host, isNamed := strings.Cut(text, "=")
	if !isNamed {
		name, host = fmt.Sprint("gw-", number), text
	}
	if !plainName.MatchString(name) || name == proxyFolder || name == keyFile {
		return Node{}, fmt.Errorf("%q can't be a node's name: want letters, digits, dots and dashes, such as gw-1", name)
	}
	if _, err := ParseAddress(host); err != nil && (!plainName.MatchString(host) || strings.Trim(host, "0123456789.") == "") {
		return Node{}, fmt.Errorf("%q is not a host: want an address or a name without a port, such as 10.0.0.1", host)
	}
	return Node{name, host}, nil
}

// ParseAddress reads the IP address of one host.
func ParseAddress(text string) (netip.Addr, error) {
	ip, err := netip.ParseAddr(text)
	if err != nil || ip.IsUnspecified() || ip.Zone() != "" {
		return ip, fmt.Errorf("%q is not the IP address of a host: want one such as 10.0.0.5", text)
	}
	return ip, nil
}

// Address returns where others reach a port of the node.
func (n Node) Address(port int) string { return net.JoinHostPort(n.Host, strconv.Itoa(port)) }

// Bind returns where the node opens a port. A name won't do, since many hosts resolve their own to
// loopback.
func (n Node) Bind(port int) string {
	if _, err := netip.ParseAddr(n.Host); err != nil {
		return fmt.Sprint("0.0.0.0:", port)
	}
	return n.Address(port)
}

// check returns all errors that the parts have together.
func (s *Setup) check() error {
	var faults []error
	if len(s.Nodes) == 0 {
		faults = append(faults, errors.New("no node: want --node HOST for each gateway"))
	}
	for i, n := range s.Nodes {
		if slices.ContainsFunc(s.Nodes[:i], func(other Node) bool { return strings.EqualFold(other.Name, n.Name) || other.Host == n.Host }) {
			faults = append(faults, fmt.Errorf("--node: %s=%s has the name or the host of another node: want its own", n.Name, n.Host))
		}
	}
	if len(s.Proxies) == 0 {
		faults = append(faults, errors.New("no load balancer: want --nginx ADDRESS, which may be that of a node"))
	}
	if len(s.Backends)+len(s.Discover) == 0 {
		faults = append(faults, errors.New("no engine: want --backend URL for each, or --discover"))
	} else if _, err := config.Load(config.Sources{Flags: s.engineFlags()}); err != nil {
		// As config.Faults, it would be reported without the others.
		faults = append(faults, errors.New(err.Error()))
	}
	if s.TLS != nil && slices.ContainsFunc(s.TLS.Names, func(name string) bool { return !plainName.MatchString(strings.TrimPrefix(name, "*.")) }) {
		faults = append(faults, fmt.Errorf("--tls-cert: has the names %q: want host names", s.TLS.Names))
	}
	return errors.Join(faults...)
}

func (s *Setup) engineFlags() map[string][]string {
	flags := make(map[string][]string)
	if len(s.Backends) > 0 {
		flags["backend"] = s.Backends
	}
	if len(s.Discover) > 0 {
		flags["discover"] = s.Discover
	}
	return flags
}
