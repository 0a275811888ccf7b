package config

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"kvca/internal/document"
	"kvca/internal/filewatch"
	"kvca/proxy/backend"
	"kvca/proxy/backend/discovery"
	"kvca/proxy/kvindex/localtokens"
	"kvca/proxy/listen"
	"kvca/proxy/status/observe/accesslog"
	"kvca/proxy/status/observe/trace"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/place"
	"kvca/state"
	"kvca/state/chain"
)

// checkStart tries the files and addresses that a node opens at startup, as the current user and
// without side effects. Each error begins with its key. Problems that would not stop a node become
// warnings.
func (s *Settings) checkStart() (faults []error) {
	note := func(key string, err error) {
		for _, leaf := range document.Faults(err) {
			faults = append(faults, fmt.Errorf("%s: %w", key, leaf))
		}
	}
	f := &s.Access
	s.checkTLS("listen", "tls", f.ListenTLS, note)
	s.checkTLS("admin", "admin_tls", f.AdminTLS, note)
	s.checkTLS("picker", "picker_tls", f.PickerTLS, note)
	for key, file := range map[string]string{"admin_token_file": f.AdminTokenFile, "admin_read_token_file": f.AdminReadTokenFile} {
		if file != "" {
			_, err := readAdminToken(file)
			note(key, err)
		}
	}
	if f.KeysFile != "" {
		refused, err := tenant.Check(f.KeysFile)
		note("keys_file", err)
		for _, entry := range document.Faults(refused) {
			s.warn("keys_file: %v: this entry is rejected, and the rest of the file applies", entry)
		}
		s.checkTenants()
	}
	s.checkTimePerToken()
	s.checkClientTimeout()
	if s.Telemetry.AccessLog.Path != "" {
		note("access_log", accesslog.Check(s.Telemetry.AccessLog.Path))
	}
	if s.Telemetry.TraceEndpoint != "" {
		note("trace_endpoint", s.checkTracer())
	} else if s.Telemetry.TraceHeadersFile != "" { // an OTEL_* variable may name the collector
		note("trace_headers_file", s.checkTracer())
	}
	for model, dir := range s.Index.Tokenizers {
		if _, err := localtokens.Open(dir); err != nil {
			note("tokenizer", fmt.Errorf("%s: %w", strings.TrimPrefix(model+"="+dir, "="), err))
		}
	}
	for _, b := range s.Backends {
		if err := b.CheckFiles(); err != nil {
			note("backend", fmt.Errorf("%s: %w", b.ID, err))
		}
	}
	s.checkDiscoveryFiles()
	s.checkVariablesInFiles()
	// A node logs these itself when it opens the files.
	s.warnIfWorldReadable("cluster secret", s.Cluster.SecretFile)
	s.warnIfWorldReadable("TLS key", f.ListenTLS.Key)
	s.warnIfWorldReadable("admin API's TLS key", f.AdminTLS.Key)
	s.warnIfWorldReadable("picker's TLS key", f.PickerTLS.Key)
	s.checkListening(note)
	return faults
}

// checkTenants warns of the tenants' settings that have no effect, or a different effect than was
// probably meant.
func (s *Settings) checkTenants() {
	tenants, err := tenant.Open(s.Access.KeysFile, nil)
	if err != nil {
		return // already an error
	}
	if problem := tenants.Roster().ReserveProblem(s.Proxy.IsFair); problem != "" {
		s.warn("keys_file: %s", problem)
	}
	p := &s.Proxy
	node := tenant.NodeFeatures{
		Queues: p.IsFair || p.SessionWait > 0, Paces: s.paces(), EnginePriority: p.EnginePriority, HoldsAgents: s.holdsAgents,
	}
	for _, warning := range tenants.Roster().Warnings(node) {
		s.warn("keys_file: %s", warning)
	}
}

// paces reports whether --max-active is auto or not set.
func (s *Settings) paces() bool { return s.Proxy.IsFair && s.Proxy.MaxActive <= 0 }

// checkTimePerToken gives --time-per-token the warnings of a tenant's goal.
func (s *Settings) checkTimePerToken() {
	if s.Proxy.TimePerToken == 0 {
		return
	}
	if !s.paces() {
		s.warn("time_per_token does not throttle lower priorities while --max-active is a number")
	}
	if document.IsBareNumber(s.given["time_per_token"][0].Text) {
		s.warn("time_per_token has no unit, and so means seconds: want one, as in 80ms")
	}
}

// checkClientTimeout warns of --client-timeout 10, which was probably meant as minutes.
func (s *Settings) checkClientTimeout() {
	if s.Proxy.ClientTimeout > 0 && document.IsBareNumber(s.given["client_timeout"][0].Text) && !s.holdsAgents(s.Proxy.ClientTimeout) {
		s.warn("client_timeout has no unit, and so means seconds: want one, as in 10m")
	}
}

// holdsAgents is tenant.NodeFeatures.HoldsAgents.
func (s *Settings) holdsAgents(clientTimeout time.Duration) bool {
	return s.Proxy.SessionWait == router.AutoSessionWait && cmp.Or(clientTimeout, s.Proxy.ClientTimeout) >= place.MinAutoTimeout
}

// checkTLS loads a listener's certificates. It reports an unreadable file under that file's key.
func (s *Settings) checkTLS(listener, prefix string, t TLSFiles, note func(string, error)) {
	if t.Cert == "" || t.Key == "" {
		return // already an error, or no TLS
	}
	readable := true
	for _, file := range []struct{ key, path string }{{"_cert", t.Cert}, {"_key", t.Key}, {"_client_ca", t.ClientCA}} {
		if file.path == "" {
			continue
		}
		if _, err := filewatch.ReadSetting(file.path, maxFileBytes); err != nil {
			readable = false
			note(prefix+file.key, fmt.Errorf("%q %w", file.path, err))
		}
	}
	if readable {
		_, err := listen.NewTLS(listen.TLSConfig{Listener: listener, CertFile: t.Cert, KeyFile: t.Key, ClientCAFile: t.ClientCA}, nil)
		note(prefix+"_cert", err)
	}
}

// checkTracer creates and closes a tracer without sending anything.
func (s *Settings) checkTracer() error {
	t, err := trace.New(trace.Config{Endpoint: s.Telemetry.TraceEndpoint, HeadersFile: s.Telemetry.TraceHeadersFile, Ratio: s.Telemetry.TraceRatio, Logger: slog.New(slog.DiscardHandler)})
	if t != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = t.Close(ctx) // there is nothing to send
	}
	return err
}

// lookupTimeout bounds the lookup of listen addresses.
const lookupTimeout = 5 * time.Second

// checkListening tries to bind each address. One in use is fine, because a node may be running.
func (s *Settings) checkListening(note func(string, error)) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	for _, at := range s.addresses() {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", at.address)
		switch {
		case err == nil:
			l.Close()
		case errors.Is(err, syscall.EADDRINUSE):
		case errors.Is(err, fs.ErrPermission):
			note(at.key, fmt.Errorf("this user may not listen at %s: ports below 1024 need CAP_NET_BIND_SERVICE", at.address))
		default:
			note(at.key, fmt.Errorf("this host can't listen at %s: %w", at.address, errors.Unwrap(err)))
		}
	}
	if s.Cluster.Gossip != "" && s.Cluster.Advertise != "" {
		_, err := resolveIP(ctx, s.Cluster.Advertise)
		note("advertise", err)
	}
	if key, _ := s.Cluster.wildcard(); key != "" {
		_, err := s.Cluster.findAddress(ctx, hostNetwork{})
		note(key, err)
	}
}

// boundAddress is a listen address and the key that sets it.
type boundAddress struct{ key, address string }

// addresses returns the node's TCP listen addresses.
func (s *Settings) addresses() []boundAddress {
	list := []boundAddress{{"listen", s.Listen}, {"admin", s.Admin}}
	if s.Access.TrustedListen != "" {
		list = append(list, boundAddress{"trusted_listen", s.Access.TrustedListen})
	}
	if s.Access.Picker != "" {
		list = append(list, boundAddress{"picker", s.Access.Picker})
	}
	if s.Cluster.Gossip != "" {
		list = append(list, boundAddress{"gossip", s.Cluster.Gossip}, boundAddress{"link", s.Cluster.Link})
	}
	return list
}

// checkAddresses rejects two listeners at one address.
func (s *Settings) checkAddresses() (faults []error) {
	list := s.addresses()
	for i, a := range list {
		for _, b := range list[:i] {
			if sameAddress(a.address, b.address) {
				faults = append(faults, fmt.Errorf("%s: %s is also the address of %s: want another port", a.key, a.address, b.key))
				break
			}
		}
	}
	return faults
}

// sameAddress reports whether two listeners would collide. A wildcard host collides with every
// host.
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

// IsLoopback reports whether HOST:PORT is reachable only from this host.
func IsLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}

// IsUnspecified reports whether HOST:PORT binds every interface.
func IsUnspecified(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ip, err := netip.ParseAddr(host)
	return host == "" || err == nil && ip.IsUnspecified()
}

// CanonicalHost lowercases a host name and removes its trailing dot.
func CanonicalHost(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }

// resolveTimeout bounds the lookup of the node's own names.
const resolveTimeout = 10 * time.Second

// GossipAddresses resolves the bind and advertise addresses, because memberlist takes no names. A
// wildcard binds in the advertised address's family.
func (c *Cluster) GossipAddresses(ctx context.Context) (bind, advertise string, err error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	if advertise = c.Advertise; advertise != "" {
		if advertise, err = resolveIP(ctx, advertise); err != nil {
			return "", "", fmt.Errorf("--advertise: %w", err)
		}
	}
	host, port, err := net.SplitHostPort(c.Gossip)
	switch {
	case err != nil:
	case host != "":
		host, err = resolveIP(ctx, host)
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

// resolveIP resolves a host to one IP address, preferring IPv4.
func resolveIP(ctx context.Context, host string) (string, error) {
	if _, err := netip.ParseAddr(host); err == nil {
		return host, nil
	}
	all, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return "", fmt.Errorf("%q has no address: %w: want one that peers can reach", host, err)
	}
	for _, ip := range all {
		if ip.Unmap().Is4() {
			return ip.Unmap().String(), nil
		}
	}
	return all[0].String(), nil
}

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

// warnOpenClusterPorts warns if programs of this host can get past an admin token or API keys
// through the cluster's ports.
func (s *Settings) warnOpenClusterPorts() {
	var addresses []string
	for _, port := range s.Cluster.portsWithoutSecret() {
		if !IsLoopback(port.address) {
			return // already an error
		}
		addresses = append(addresses, port.address)
	}
	if guards := s.credentialNames(); guards != "" && len(addresses) > 0 {
		s.warn("the cluster has no secret: any program on this host that connects to %s can pose as a node, change backends and read prompts without %s; set --cluster-secret-file",
			strings.Join(addresses, " and "), guards)
	}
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

// CheckSecretFile validates the path of a secret file. Its error omits the value, which may be the
// secret.
func CheckSecretFile(v string) error {
	if err := notEmpty(v); err != nil {
		return err
	}
	if state.MaybeSecret(os.Stat, v) {
		return state.ErrMaybeSecret
	}
	return nil
}

// warnIfWorldReadable warns if all users can read a secret file. It is not an error, because
// mounted secrets often have that mode inside a private mount.
func (s *Settings) warnIfWorldReadable(what, file string) {
	if file != "" && state.OpenTo(os.Stat, file, 0o004) {
		s.warn("the %s can be read by everyone on this host: chmod o-rwx %s", what, file)
	}
}

// warnWorldReadableSecrets checks the modes of secret files that are opened later. TLS keys, the
// cluster secret and salts are checked where they are read.
func (s *Settings) warnWorldReadableSecrets() {
	s.warnIfWorldReadable("admin API's token", s.Access.AdminTokenFile)
	s.warnIfWorldReadable("admin API's token for reading", s.Access.AdminReadTokenFile)
	s.warnIfWorldReadable("key of the links' certificate", s.Cluster.KeyFile)
	s.warnIfWorldReadable("file of headers for traces", s.Telemetry.TraceHeadersFile)
}

// warnSecretEncoding warns if an editor's encoding has become part of the cluster secret.
// Removing it would change the keys of running clusters, and so split them in an upgrade.
func (s *Settings) warnSecretEncoding() {
	// The option reports errors.
	text, _ := filewatch.ReadSetting(s.Cluster.SecretFile, maxFileBytes)
	text = bytes.TrimSpace(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")))
	if plain, _ := document.Plain(text); !bytes.Equal(plain, text) {
		s.warn("cluster_secret_file: %s has a byte order mark, UTF-16 or CR line ends, which count as part of the secret: nodes with a plain copy are rejected; save it as plain UTF-8", s.Cluster.SecretFile)
	}
}

// setHashKey reads the hash key: 32 hex digits or exactly 16 bytes. Errors never show any of it.
func (s *Settings) setHashKey(name string) error {
	if err := CheckSecretFile(name); err != nil {
		return err
	}
	text, err := filewatch.ReadSetting(name, MaxKeyBytes)
	if err != nil {
		return fmt.Errorf("%q %w", name, err)
	}
	digits, err := document.Secret(text)
	if err := document.CheckSecret(digits); err != nil { // ${KVCA_HASH_KEY} has 16 bytes
		return fmt.Errorf("%q %w", name, err)
	}
	key, broken := chain.ParseKey(digits)
	if err = cmp.Or(err, broken); err != nil && len(text) == 16 {
		key, err = chain.ParseKey(hex.EncodeToString(text))
	}
	if err != nil {
		return fmt.Errorf("%q contains no key: want 32 hex digits or 16 bytes, found %d bytes", name, len(text))
	}
	s.HashKey = &key
	s.warnIfWorldReadable("hash key", name)
	return nil
}

// checkDiscoveryFiles warns of what is wrong in the files of --discover: their entries, their sizes
// and their groups. Only a running node knows the backends of other sources.
func (s *Settings) checkDiscoveryFiles() {
	var found []backend.Config
	allKnown := len(s.Discover) > 0
	for _, spec := range s.Discover {
		list, taken, err := discovery.ListFile(spec)
		if err != nil {
			s.warn("discover: no backends come from %s until this is fixed: %v", spec, err)
		}
		if taken < len(list) {
			s.warn("discover: %s lists %d backends, and a node takes only the first %d: divide them among several files", spec, len(list), taken)
		}
		found = append(found, list[:taken]...)
		allKnown = allKnown && err == nil && strings.HasPrefix(spec, "file:")
	}
	if n := len(s.Backends) + s.Simulate + len(found); len(found) > 0 && n > state.MaxBackends {
		s.warn("discover: the files bring the backends to %d: want at most %d, the limit of a node", n, state.MaxBackends)
	}
	if allKnown {
		s.warnGroupsWithoutBackend(slices.Concat(s.Backends, found))
	}
	listedGroups := make(map[string]bool) // finish has warned of these
	for _, b := range s.Backends {
		listedGroups[b.Group] = true
	}
	s.warnGroupsWithoutShare(slices.DeleteFunc(found, func(b backend.Config) bool { return listedGroups[b.Group] }))
}
