package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"

	"kvca/cmd/kvca/config"
	"kvca/proxy"
	"kvca/proxy/listen"
	"kvca/proxy/tenant"
)

// front is what stands between clients and the proxy: listeners, certificates and
// keys.
type front struct {
	listeners []*listener
	// opening is held where listeners are added, since those that are there serve.
	opening sync.Mutex
	tenants *tenant.Directory
	// follows look at files until their context ends.
	follows []func(context.Context)
	// reloads read files now.
	reloads []func() error
}

// maxListeners is how many addresses a node serves at most.
const maxListeners = 3

// listener is one address that is served.
type listener struct {
	flag string
	*listen.Listener
	tls      *listen.TLS // nil without
	server   *http.Server
	startup  *startupHandler // in front of what the node serves
	visitors visitors
	served   chan struct{} // closed when serving has ended
}

// openFront opens the listeners and reads what protects them.
func (n *Node) openFront() error {
	f, s := &n.front, n.settings
	metrics := listen.NewMetrics(n.metrics)
	for _, l := range []struct {
		flag, address string
		tls           config.TLSFiles
	}{
		{"listen", s.Listen, s.Access.ListenTLS},
		{"admin", s.Admin, s.Access.AdminTLS},
		{"trusted-listen", s.Access.TrustedListen, s.Access.ListenTLS},
	} {
		if l.address == "" {
			continue
		}
		one, err := n.openListener(l.flag, l.address, l.tls, metrics)
		if err != nil {
			return err
		}
		f.opening.Lock()
		f.listeners = append(f.listeners, one)
		f.opening.Unlock()
		one.start(n.failed, n.log)
	}
	if s.Access.KeysFile != "" {
		var err error
		if f.tenants, err = tenant.Open(s.Access.KeysFile, n.log); err != nil {
			return fmt.Errorf("--keys-file: %w", err)
		}
		if err = f.tenants.Register(n.metrics); err != nil {
			return fmt.Errorf("--keys-file: %w", err)
		}
		f.follows, f.reloads = append(f.follows, f.tenants.Run), append(f.reloads, f.tenants.Reload)
		n.services.Tenants = f.tenants
	}
	return nil
}

func (n *Node) openListener(flag, address string, files config.TLSFiles, metrics *listen.Metrics) (*listener, error) {
	f, s := &n.front, n.settings
	l := &listener{flag: flag}
	if files.Cert != "" {
		t, err := listen.NewTLS(listen.TLSConfig{Listener: flag, CertFile: files.Cert, KeyFile: files.Key, ClientCAFile: files.ClientCA, Metrics: metrics}, n.log)
		if err != nil {
			return nil, fmt.Errorf("TLS of --%s: %w", flag, err)
		}
		l.tls = t
		f.follows, f.reloads = append(f.follows, t.Run), append(f.reloads, t.Reload)
	}
	raw, err := net.Listen("tcp", address)
	if err != nil {
		return nil, taken(flag, err)
	}
	openFiles, _ := descriptors()
	cfg := listen.Config{Name: flag, IdleTimeout: s.Access.ClientIdle, OutOfDescriptors: f.closeIdle, Logger: n.log}
	if l.tls != nil {
		cfg.TLS = l.tls.Config()
	}
	if flag != "admin" {
		cfg.Metrics, cfg.MaxConnections = metrics, s.Access.ClientConnections(openFiles)
		if s.Access.ProxyProtocolRequired {
			raw = listen.RequireProxyProtocol(raw, s.Access.ProxyProtocol, n.log)
		} else if len(s.Access.ProxyProtocol) > 0 {
			raw = listen.ProxyProtocol(raw, s.Access.ProxyProtocol, n.log)
		}
	}
	l.Listener = listen.NewListener(raw, cfg)
	return l, nil
}

// closeIdle closes idle connections of all listeners, since the process has no file
// descriptor left for a new one.
func (f *front) closeIdle() {
	f.opening.Lock()
	defer f.opening.Unlock()
	for _, l := range f.listeners {
		l.CloseIdle()
	}
}

// start serves the listener until close or a shutdown of its server. failed gets what
// it ended with, nil for such an end.
func (l *listener) start(failed chan<- error, log *slog.Logger) {
	l.startup, l.served = newStartupHandler(), make(chan struct{})
	l.server = proxy.NewHTTPServer(l.visitors.count(l.startup), log)
	l.server.IdleTimeout = l.IdleTimeout()
	go func() {
		defer close(l.served)
		failed <- l.serve()
	}()
}

// serve serves until the server is shut down.
func (l *listener) serve() error {
	err := l.server.Serve(l.Listener)
	if !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve --%s: %w", l.flag, err)
	}
	return nil
}

// url is where the listener is reached.
func (l *listener) url() string {
	scheme := "http://"
	if l.tls != nil {
		scheme = "https://"
	}
	return scheme + l.Addr().String()
}

// close ends the listener and its connections at once.
func (l *listener) close() {
	l.server.Close() // what it may fail with is a listener that is closed
	l.Listener.Close()
	<-l.served
}

// of is the listener of a flag, nil for none.
func (f *front) of(flag string) *listener {
	for _, l := range f.listeners {
		if l.flag == flag {
			return l
		}
	}
	return nil
}
