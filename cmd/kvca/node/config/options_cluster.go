package config

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/cluster/agent"
	"kvca/cluster/secret"
	"kvca/internal/document"
	"kvca/internal/filewatch"
	"kvca/state"
	"kvca/state/cbr"
)

// Off is the address of a port that is not opened.
const Off = "off"

func (s *Settings) clusterOptions() []*Option {
	return []*Option{
		newOption("gossip", "address for cluster membership, TCP and UDP, or off; this port and --link stay closed unless --gossip, --link, --join or --cluster-secret-file is given").
			value("HOST:PORT", func(v string) error {
				// YAML 1.1 turns off into false.
				if on, err := document.Bool(v); v == "" || err == nil && !on {
					s.Cluster.Gossip = ""
					return nil
				}
				s.Cluster.Gossip = v
				if err := checkAddress(v); err != nil {
					return fmt.Errorf("%w, or off for none", err)
				}
				return nil
			}).withDefault("127.0.0.1:7946"),
		newOption("link", "address where peers connect to reserve load and share state, TCP").
			text("HOST:PORT", &s.Cluster.Link, checkAddress).withDefault("127.0.0.1:7947"),
		newOption("advertise", "address that peers reach this node at, if --gossip or --link binds every interface").
			text("HOST", &s.Cluster.Advertise, checkHost).defaultNote("the host of --gossip and --link, else the address that reaches --join, else the host's only one, if that is private"),
		newOption("join", "gossip address of a peer, or a name that resolves to several; retried indefinitely").
			list("HOST:PORT", appendTo(&s.Cluster.Join, checked(checkPeer))).reloadable(),
		newOption("cluster-secret-file", "file with one secret per line: the first encrypts gossip and links, all are accepted; reloaded on change").
			value("FILE", func(v string) error {
				s.Cluster.SecretFile = v
				if err := CheckSecretFile(v); err != nil {
					return err
				}
				_, err := secret.Open(NewClusterSecretFile(v), slog.New(slog.DiscardHandler))
				return err
			}).defaultNote("none, which only loopback ports may have"),
		newOption("insecure-cluster", "open the cluster's ports without a secret; any program that reaches them can join, change backends and read prompts").
			toggle(&s.Cluster.insecure),
		newOption("cluster-cert", "certificate of this node's links, in PEM; with --cluster-key and --cluster-ca").
			text("FILE", &s.Cluster.CertFile, checkFile).defaultNote("derived from the secret"),
		newOption("cluster-key", "private key of --cluster-cert").
			text("FILE", &s.Cluster.KeyFile, func(v string) error { return cmp.Or(checkFile(v), CheckSecretFile(v)) }).defaultNote("derived from the secret"),
		newOption("cluster-ca", "CA certificates with which the peers' certificates are verified").
			text("FILE", &s.Cluster.CAFile, checkFile).defaultNote("none"),
		newOption("agents-file", "file of permitted forwarders of KV events, one NAME TOKEN BACKEND[,BACKEND...] per line; reloaded on change").
			value("FILE", s.setAgentsFile).defaultNote("none"),
		newOption("learn-backends", "also route to the backends of peers; their API keys and CA files are not shared").
			value("", func(v string) error {
				on, err := document.Bool(v)
				s.Cluster.learn = &on
				return err
			}).defaultNote("true without --backend, --discover and --simulate"),
		newOption("learn-settings", "use the peers' reloadable settings wherever this node sets none itself; a node without --keys-file also uses their tenants, unless you set this flag to false").
			value("", func(v string) error {
				on, err := document.Bool(v)
				s.Cluster.learnSettings = &on
				return err
			}).defaultNote("true without --backend, --discover and --simulate"),
		newOption("owner-budget", "timeout for reserving load at a peer that has recently been unresponsive; a healthy peer gets eight times as long; after the timeout, this node routes the request on its own").
			duration(&s.Cluster.OwnerBudget, 100*time.Microsecond, time.Second).withDefault("3ms"),
		newOption("mixed-block-sizes", "accept peers with another --block-size, sharing loads but not block maps").
			toggle(&s.Cluster.MixedBlockSizes),
	}
}

// setAgentsFile validates the agents file. The node opens it again to follow it.
func (s *Settings) setAgentsFile(name string) error {
	s.Cluster.AgentsFile = name
	if err := CheckSecretFile(name); err != nil {
		return err
	}
	content, err := filewatch.ReadSetting(name, maxFileBytes)
	if err != nil {
		return fmt.Errorf("%q %w", name, err)
	}
	if _, err := ParseAgents(content); err != nil {
		return fmt.Errorf("%q: %w", name, err)
	}
	s.warnIfWorldReadable("agents' file", name)
	return nil
}

// ParseAgents reads the text of an agents' file.
func ParseAgents(content []byte) (agent.Credentials, error) {
	text, err := document.Plain(content)
	if err != nil {
		return agent.Credentials{}, err
	}
	agents, err := agent.ReadCredentials(bytes.NewReader(text))
	for _, name := range agents.Names() {
		token, _ := agents.Token(name)
		if err := document.CheckSecret(string(token)); err != nil {
			return agent.Credentials{}, fmt.Errorf("the token of %s %w", name, err)
		}
	}
	return agents, err
}

// Cluster holds the settings for gossip, links and agents.
type Cluster struct {
	Gossip, Link string // Gossip is empty for a node without peers
	Advertise    string
	Join         []string
	// portsGiven is true if --gossip or --link was given.
	portsGiven bool
	// AgentsOnly opens the link port for agents but lets no node join.
	AgentsOnly bool

	SecretFile                string
	AgentsFile                string
	CertFile, KeyFile, CAFile string
	insecure                  bool // the operator wants ports without a secret

	learn           *bool // nil if not given
	learnSettings   *bool // nil until it is given, or kept from the start
	OwnerBudget     time.Duration
	MixedBlockSizes bool
}

// LearnsBackends reports whether the node uses its peers' backends. By default it does if it has
// none.
func (s *Settings) LearnsBackends() bool {
	if s.Cluster.learn != nil {
		return *s.Cluster.learn
	}
	return s.HasNoBackends()
}

// HasNoBackends reports whether no backend is listed, simulated or discovered.
func (s *Settings) HasNoBackends() bool {
	return len(s.Backends) == 0 && s.Simulate == 0 && len(s.Discover) == 0
}

// finish validates related settings. Each error begins with its key.
func (c *Cluster) finish() (faults state.Faults) {
	allFiles := c.CertFile != "" && c.KeyFile != "" && c.CAFile != ""
	if !allFiles && cmp.Or(c.CertFile, c.KeyFile, c.CAFile) != "" {
		faults.Add("cluster_cert: %q, cluster_key: %q, cluster_ca: %q: want all three, or none", c.CertFile, c.KeyFile, c.CAFile)
	}
	if c.Gossip == "" {
		faults.Want(len(c.Join) == 0, "join: %s: joining needs a gossip port: want --gossip", strings.Join(c.Join, ", "))
		faults.Want(c.AgentsFile == "", "agents_file: %q: agents connect to --link, which --gossip off does not open: want --gossip", c.AgentsFile)
		return faults
	}
	if allFiles {
		if _, err := secret.Certificates(filewatch.New(secret.MaxFileBytes, c.CertFile, c.KeyFile, c.CAFile), slog.New(slog.DiscardHandler)); err != nil {
			faults.Add("cluster_cert: %w", err)
		}
	}
	for _, port := range c.portsWithoutSecret() {
		if !IsLoopback(port.address) {
			faults.Add("%s: other hosts reach %q, and could join the cluster and read prompts: want --cluster-secret-file with the same file on all nodes "+
				"(head -c 32 /dev/urandom | base64 > cluster.secret), or --insecure-cluster", port.key, port.address)
			break
		}
	}
	return append(faults, c.checkReachable()...)
}

// portsWithoutSecret returns the ports at which any program can pose as a node, unless the operator
// has asked for that. Certificates protect only the link.
func (c *Cluster) portsWithoutSecret() []boundAddress {
	switch {
	case c.Gossip == "" || c.AgentsOnly || c.SecretFile != "" || c.insecure:
		return nil
	case c.CertFile != "":
		return []boundAddress{{"gossip", c.Gossip}}
	}
	return []boundAddress{{"gossip", c.Gossip}, {"link", c.Link}}
}

// IsOnLoopback reports whether only programs of this host can be peers.
func (c *Cluster) IsOnLoopback() bool {
	return IsLoopback(c.Gossip) && IsLoopback(c.Link) && !c.insecure
}

// checkReachable rejects addresses that peers could not reach this node by.
func (c *Cluster) checkReachable() (faults state.Faults) {
	if c.Advertise != "" {
		return nil
	}
	for _, own := range []struct{ key, address string }{{"gossip", c.Gossip}, {"link", c.Link}} {
		if far := firstRemote(c.Join); far != "" && IsLoopback(own.address) {
			faults.Add("%s: %q is reachable only from this host, but --join has %s: want a network address", own.key, own.address, far)
		}
	}
	return faults
}

// firstRemote returns the first address with a non-loopback IP, or "".
func firstRemote(addresses []string) string {
	for _, a := range addresses {
		host, _, _ := net.SplitHostPort(a)
		if ip, err := netip.ParseAddr(host); err == nil && !ip.IsLoopback() {
			return a
		}
	}
	return ""
}

// checkPeer checks an address to connect to.
func checkPeer(text string) error {
	if name, srv := strings.CutPrefix(text, "srv://"); srv && name != "" && checkName(name) == nil && !strings.ContainsAny(name, "/:?") {
		return nil
	}
	host, port, err := net.SplitHostPort(text)
	if checkAddress(text) != nil || err != nil || host == "" || port == "0" {
		return fmt.Errorf("%q is not a peer address: want HOST:PORT, such as gw-1:7946, or srv://NAME", text)
	}
	return nil
}

// checkHost checks an address without a port.
func checkHost(text string) error {
	ip, err := netip.ParseAddr(text)
	switch {
	case err == nil && ip.IsUnspecified():
		return fmt.Errorf("%q is every interface: want an address that peers can reach", text)
	case err == nil:
		return nil
	case checkName(text) != nil || strings.ContainsAny(text, ":/[]"):
		return fmt.Errorf("%q is not a host: want an address or a name without a port, such as 10.0.0.5", text)
	}
	return nil
}

// checkFile rejects an empty file name. The content is checked later.
func checkFile(text string) error {
	if text == "" {
		return errors.New("is empty: want a file's name")
	}
	return nil
}

// ComparedWithPeers returns the settings that status reports if they differ between nodes.
func (s *Settings) ComparedWithPeers() map[string]string {
	fields := sha256.Sum256([]byte(s.fieldsText()))
	settings := map[string]string{
		"policy":             s.Router.Policy,
		"model-policy":       joinPairs(s.Router.Policies),
		"ttl":                s.BlockMap.TTL.String(),
		"max-index-bytes":    strconv.FormatInt(s.BlockMap.MaxBytes, 10),
		"cbr-in/cbr-out":     hex.EncodeToString(fields[:4]),
		"cbr-order defaults": strconv.Itoa(cbr.DefaultOrders),
	}
	// Optional settings are left out unless they are set.
	if len(s.Proxy.GroupShares) > 0 {
		settings["group-share"] = joinPairs(s.Proxy.GroupShares)
	}
	if len(s.Proxy.SessionHeaders) > 0 {
		settings["session-header"] = strings.ToLower(strings.Join(s.Proxy.SessionHeaders, ","))
	}
	if s.Proxy.MaxActive != 0 {
		settings["max-active"] = FormatMaxActive(s.Proxy.MaxActive)
	}
	return settings
}

// joinPairs returns each KEY=VALUE, sorted and with commas between them.
func joinPairs[V any](values map[string]V) string {
	var pairs []string
	for key, value := range values {
		pairs = append(pairs, fmt.Sprintf("%s=%v", key, value))
	}
	slices.Sort(pairs)
	return strings.Join(pairs, ",")
}
