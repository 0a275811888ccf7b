// Package nodetest starts whole nodes and simulated engines on a network in memory, for tests in virtual time. Scenarios and checks
// stay with each test.
//
// Package node's own tests use it too, so it can't import that package: Open takes node.NewOn as an argument.
package nodetest

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/simtest"
	"kvca/internal/memfiles"
)

// The ports of a node, in a form that can be appended to an IP address.
const (
	ClientPort = ":8080"
	AdminPort  = ":8081"
	GossipPort = ":7946"
	LinkPort   = ":7947"
)

// Config is a node's configuration file, by key.
type Config map[string]any

// NewConfig returns the name and the addresses of the node on a host. Without hosts to join, the node runs alone.
func NewConfig(host *simtest.Host, join ...*simtest.Host) Config {
	ip := host.IP().String()
	c := Config{"node_name": host.Name(), "listen": ip + ClientPort, "admin": ip + AdminPort, "gossip": config.Off}
	c["admin_open"] = true // tests call the admin API from other hosts
	if len(join) == 0 {
		return c
	}
	var peers []string
	for _, peer := range join {
		peers = append(peers, peer.IP().String()+GossipPort)
	}
	c["gossip"] = ip + GossipPort
	c["link"] = ip + LinkPort
	c["join"] = peers
	c["insecure_cluster"] = true // without effect where a test adds a secret
	return c
}

// YAML returns the file's text. The caller may append more lines.
func (c Config) YAML() (text string) {
	for key, value := range c {
		text += key + ": " + encode(value) + "\n"
	}
	return text
}

// encode returns a value as JSON, which is valid YAML. It panics if the value can't be encoded,
// which is a bug in the test.
func encode(value any) string {
	encoded, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return string(encoded)
}

// Open creates a node from an in-memory configuration file. Pass node.NewOn as newOn. A nil log
// discards all lines. edit may be nil; it can change settings that a file can't express. Open
// returns the errors from loading the settings and from newOn.
func Open[Network, Node any](newOn func(Network, *config.Settings, *slog.Logger) (Node, error), host *simtest.Host, file string, log *slog.Logger, edit func(*config.Settings)) (n Node, err error) {
	settings, err := config.Load(config.Sources{File: file})
	if err != nil {
		return n, err
	}
	if edit != nil {
		edit(settings)
	}
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	host.Restart()
	return newOn(any(simtest.NodeNetwork{Host: host}).(Network), settings, log)
}

// Path returns the path at which WriteFile stores a file. The path starts in a real directory,
// because a node treats a key's path as the key itself unless its first directory exists on disk.
func Path(name string) string { return filepath.Join(os.TempDir(), "kvca-in-memory", name) }

// WriteFile creates or replaces a file in this process's memory, and returns its path. Content
// other than a string is written as JSON.
func WriteFile(name string, content any) (path string) {
	text, isText := content.(string)
	if !isText {
		text = encode(content)
	}
	memfiles.Write(Path(name), text)
	return Path(name)
}

// Key returns a tenant's API key.
func Key(tenant string) string { return "key-of-" + tenant + "-0123456789abcdef0123456789abcdef" }

// KeyHash returns the hash of a tenant's Key, in the format of a keys file.
func KeyHash(tenant string) string {
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(Key(tenant))))
}

// NewTransport returns a transport that dials from a host, and keeps enough idle connections for
// all clients of a large test.
func NewTransport(host *simtest.Host) *http.Transport {
	const maxIdleConnections = 16384
	return &http.Transport{DialContext: simtest.NodeNetwork{Host: host}.Dial, MaxIdleConnsPerHost: maxIdleConnections, DisableCompression: true}
}

// EngineConfig describes a simulated engine and its HTTP server.
type EngineConfig struct {
	engine.ServerConfig
	// Port is the port of the HTTP server. The default is 80.
	Port int
	// Wrap puts a handler in front of the engine, unless it is nil.
	Wrap func(*engine.Server) http.Handler
	// IdleTimeout is as in http.Server.
	IdleTimeout time.Duration
}

// Engine is a simulated engine that runs on a host.
type Engine struct {
	*engine.Server
	HTTP *http.Server
	URL  string
}

// StartEngine runs an engine until Close. It restarts the host if that was killed, and fails if a
// port is in use.
func StartEngine(host *simtest.Host, c EngineConfig) (*Engine, error) {
	c.ListenEvents = func(_ context.Context, _, address string) (net.Listener, error) {
		return simtest.NodeNetwork{Host: host}.Listen(address)
	}
	host.Restart()
	e := &Engine{Server: engine.NewServer(c.ServerConfig)}
	if err := e.OpenEvents(); err != nil {
		return nil, err
	}
	e.Start(context.Background())
	e.HTTP = &http.Server{Handler: e.Server, IdleTimeout: c.IdleTimeout}
	if c.Wrap != nil {
		e.HTTP.Handler = c.Wrap(e.Server)
	}
	url, err := Serve(host, c.Port, e.HTTP)
	if err != nil {
		e.Close()
		return nil, err
	}
	e.URL = url
	return e, nil
}

// Close ends the engine and its HTTP server.
func (e *Engine) Close() {
	e.Server.Close()
	e.HTTP.Close()
}

// Serve runs a server at a host's port until the caller closes that server. The port 0 stands for 80. It fails if the port is taken.
func Serve(host *simtest.Host, port int, server *http.Server) (url string, err error) {
	url = fmt.Sprintf("http://%s:%d", host.IP(), port)
	if port == 0 {
		port = 80
		url = fmt.Sprint("http://", host.IP())
	}
	listener, err := host.Listen(port)
	if err != nil {
		return "", fmt.Errorf("serve %s: %w", url, err)
	}
	go server.Serve(listener)
	return url, nil
}
