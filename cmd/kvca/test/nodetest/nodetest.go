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

// The ports of a node, each ready to follow an IP address.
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
	c["admin_open"] = true // tests ask from hosts of their own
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

// YAML returns the file's text. Further lines may follow it.
func (c Config) YAML() (text string) {
	for key, value := range c {
		text += key + ": " + encode(value) + "\n"
	}
	return text
}

// encode returns JSON, which is YAML too. It panics for a value that has none, which is a mistake in the test.
func encode(value any) string {
	encoded, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return string(encoded)
}

// Open makes the node that a file in memory describes, with newOn, which is node.NewOn. A nil log
// discards all lines. edit may be nil; it changes what no file can. The errors come from the
// settings and from newOn.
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

// Path returns where WriteFile puts a file. A node takes the path of a key for the key itself unless its first directory exists on disk.
func Path(name string) string { return filepath.Join(os.TempDir(), "kvca-in-memory", name) }

// WriteFile makes or replaces a file in this process's memory, and returns its path. Content other than a string is written as JSON.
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

// KeyHash returns Key as a keys file has it.
func KeyHash(tenant string) string {
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(Key(tenant))))
}

// NewTransport returns a transport that calls from a host, and keeps a connection for each client of a large test.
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

// StartEngine runs an engine until Close, also on a host that was killed. It fails if a port is taken.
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
