package node

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/net/netutil"

	"kvca/cmd/kvca/node/config"
	"kvca/proxy"
	"kvca/proxy/listen"
	"kvca/proxy/picker"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/setup"
)

// listenerSet holds the node's HTTP listeners.
type listenerSet struct {
	all     []*listener
	metrics *listen.Metrics
	// mu guards the list during startup, when the first listeners already serve.
	mu sync.Mutex
}

// maxListeners is how many addresses a node serves at most.
const maxListeners = 4

// listener is one address that is served.
type listener struct {
	flag string
	*listen.Listener
	port        net.Listener // beneath it
	tls         *listen.TLS  // nil without
	server      *http.Server
	startup     *startupHandler // in front of what the node serves
	handlers    inFlight
	cutRequests context.CancelCauseFunc // ends the contexts of all its requests
	served      chan struct{}           // closed when serving has ended
}

// openListeners opens and starts serving the client, admin and trusted listeners.
func (n *Node) openListeners() error {
	f, s := &n.listeners, n.settings
	f.metrics = listen.NewMetrics(n.metrics)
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
		one, err := n.openListener(l.flag, l.address, l.tls)
		if err != nil {
			return err
		}
		f.mu.Lock()
		f.all = append(f.all, one)
		f.mu.Unlock()
		one.start(n.failed, &n.draining, n.log)
	}
	return nil
}

func (n *Node) openListener(flag, address string, files config.TLSFiles) (*listener, error) {
	f, s := &n.listeners, n.settings
	certificates, err := n.followTLS(flag, files)
	if err != nil {
		return nil, err
	}
	l := &listener{flag: flag, tls: certificates}
	raw, err := n.openPort(flag, address)
	if err != nil {
		return nil, listenError(flag, err)
	}
	l.port = raw
	openFiles, _ := descriptors()
	cfg := listen.Config{Name: flag, OutOfDescriptors: f.closeIdle, Logger: n.log}
	if l.tls != nil {
		cfg.TLS = l.tls.Config()
	}
	if flag != "admin" {
		// The admin API has no limit on connections, so it keeps them briefly.
		cfg.IdleTimeout = s.Access.ClientIdle
		cfg.Metrics, cfg.MaxConnections = f.metrics, s.Access.ClientConnections(openFiles)
		if s.Access.ProxyProtocolRequired {
			raw = listen.RequireProxyProtocol(raw, s.Access.ProxyProtocol, n.log)
		} else if len(s.Access.ProxyProtocol) > 0 {
			raw = listen.ProxyProtocol(raw, s.Access.ProxyProtocol, n.log)
		}
	}
	l.Listener = listen.NewListener(raw, cfg)
	return l, nil
}

// openPort opens a listener's port, or leaves that to listenWhileReady.
func (n *Node) openPort(flag, address string) (net.Listener, error) {
	if flag != "admin" && n.settings.Access.ListenWhenReady {
		return newSwitchedPort(address, n.listen)
	}
	return n.listen(address)
}

// switchPorts opens or closes the ports of --listen-when-ready.
func (f *listenerSet) switchPorts(isOpen bool) error {
	for _, l := range f.all {
		if port, isSwitched := l.port.(*switchedPort); isSwitched {
			if err := port.set(isOpen); err != nil {
				return listenError(l.flag, err)
			}
		}
	}
	return nil
}

// hasShutPort reports whether --listen-when-ready keeps a port closed.
func (f *listenerSet) hasShutPort() bool {
	return slices.ContainsFunc(f.all, func(l *listener) bool {
		port, isSwitched := l.port.(*switchedPort)
		return isSwitched && port.current() == nil
	})
}

// certificateFlags has the listeners whose certificate is not the one in --tls-cert.
var certificateFlags = map[string]string{"admin": "admin-tls-cert", "picker": "picker-tls-cert"}

// followTLS loads a listener's certificates, and reloads them on change. It returns nil without
// any.
func (n *Node) followTLS(flag string, files config.TLSFiles) (*listen.TLS, error) {
	if files.Cert == "" {
		return nil, nil
	}
	t, err := listen.NewTLS(listen.TLSConfig{Listener: flag, CertFile: files.Cert, KeyFile: files.Key, ClientCAFile: files.ClientCA, Metrics: n.listeners.metrics}, n.log)
	if err != nil {
		return nil, fmt.Errorf("TLS of --%s: %w", flag, err)
	}
	certificateFlag := cmp.Or(certificateFlags[flag], "tls-cert")
	n.own.watchCertificate(certificateFlag, t.Chain)
	n.files.secrets = append(n.files.secrets, secretFile{certificateFlag, t.Refused})
	n.files.watchers, n.files.onHangup = append(n.files.watchers, t.Run), append(n.files.onHangup, t.Reload)
	return t, nil
}

// closeIdle frees file descriptors by closing idle connections of all listeners.
func (f *listenerSet) closeIdle() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.all {
		l.CloseIdle()
	}
}

// start serves in the background and sends the result to failed: nil after a shutdown or close.
func (l *listener) start(failed chan<- error, draining *atomic.Bool, log *slog.Logger) {
	l.startup, l.served = newStartupHandler(), make(chan struct{})
	l.server = proxy.NewHTTPServer(l.handlers.track(closeConnectionsWhen(draining, l.startup)), log)
	l.server.IdleTimeout = l.IdleTimeout()
	requests, cut := context.WithCancelCause(context.Background())
	l.cutRequests = cut
	l.server.BaseContext = func(net.Listener) context.Context { return requests }
	go func() {
		defer close(l.served)
		if err := l.server.Serve(l.Listener); errors.Is(err, http.ErrServerClosed) || errors.Is(err, net.ErrClosed) {
			failed <- nil
		} else {
			failed <- fmt.Errorf("serve --%s: %w", l.flag, err)
		}
	}()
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
	l.server.Close() // can only fail if already closed
	l.Listener.Close()
	<-l.served
}

// byFlag returns the listener that a flag configures, or nil.
func (f *listenerSet) byFlag(flag string) *listener {
	for _, l := range f.all {
		if l.flag == flag {
			return l
		}
	}
	return nil
}

// listenError adds the flag to a listen error, and advice if the address is in use.
func listenError(flag string, err error) error {
	// memberlist returns only the text.
	inUse := errors.Is(err, syscall.EADDRINUSE) || strings.Contains(err.Error(), syscall.EADDRINUSE.Error())
	switch {
	case !inUse:
	case flag != "gossip" && flag != "link":
		return fmt.Errorf("open --%s: %w: another program uses it, perhaps another node: want another port", flag, err)
	default:
		return fmt.Errorf("open --%s: %w: want separate --gossip and --link ports for each node on a host, or --gossip off", flag, err)
	}
	return fmt.Errorf("open --%s: %w", flag, err)
}

// startupWait bounds how long a request waits for a node that is starting.
const startupWait = 30 * time.Second

// startupHandler serves a listener while the node starts. It serves health checks itself (alive,
// not ready) and holds other requests for up to startupWait.
type startupHandler struct {
	opened chan struct{} // closed by open
	next   http.Handler  // set before opened is closed
}

func newStartupHandler() *startupHandler { return &startupHandler{opened: make(chan struct{})} }

// open passes waiting and future requests to next. Call it once.
func (h *startupHandler) open(next http.Handler) {
	h.next = next
	close(h.opened)
}

func (h *startupHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case <-h.opened:
		h.next.ServeHTTP(w, r)
		return
	default:
	}
	switch {
	case setup.IsLivenessPath(r.URL.Path):
		io.WriteString(w, "ok\n") // a checker that has gone needs no response
		return
	case setup.IsHealthPath(r.URL.Path):
		http.Error(w, "not ready: the node is starting", http.StatusServiceUnavailable)
		return
	}
	select {
	case <-h.opened:
		h.next.ServeHTTP(w, r)
	case <-time.After(startupWait):
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Retry-After", "5")
		w.WriteHeader(http.StatusServiceUnavailable)
		io.WriteString(w, `{"error":{"message":"This gateway is still starting. Try again in a few seconds.","type":"server_error","param":null,"code":"starting"}}`+"\n")
	case <-r.Context().Done():
	}
}

// withHealth serves health checks before any access control, because load balancers send any Host,
// or none.
func withHealth(next, health http.Handler, isHealth func(path string) bool) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isHealth(r.URL.Path) {
			health.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// holdChanges makes an admin request that may change the fleet wait until the node has heard from
// its peers. A drain that is made earlier would be overridden by the cluster's last one.
func (n *Node) holdChanges(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && len(n.settings.Cluster.Join) > 0 {
			select {
			case <-n.peersKnown:
			case <-time.After(peersTimeout):
			case <-r.Context().Done():
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}

// protectAdmin wraps the admin API in the configured access control. Health checks bypass it.
func (n *Node) protectAdmin(h http.Handler) (http.Handler, error) {
	f := &n.settings.Access
	if f.AdminTokenFile == "" {
		if f.AdminTLS.ClientCA != "" {
			return h, nil // clients have shown a certificate
		}
		return guardByAddress(h, n.settings, n.listeners.byFlag("admin").Addr().String()), nil
	}
	all, err := n.followToken("admin-token-file", f.AdminTokenFile)
	if err != nil {
		return nil, err
	}
	reading := func(string) bool { return false }
	if f.AdminReadTokenFile != "" {
		if reading, err = n.followToken("admin-read-token-file", f.AdminReadTokenFile); err != nil {
			return nil, err
		}
	}
	return guardByToken(h, all, reading), nil
}

// followToken follows a token file. It returns a constant-time check against the current token.
func (n *Node) followToken(flag, file string) (is func(string) bool, err error) {
	var now atomic.Pointer[[sha256.Size]byte]
	err = n.files.follow(flag, file, func(content []byte) error {
		token, err := config.ParseAdminToken(content)
		if err != nil {
			return err
		}
		sum := sha256.Sum256(token)
		now.Store(&sum)
		return nil
	})
	return func(text string) bool {
		sum := sha256.Sum256([]byte(text))
		return subtle.ConstantTimeCompare(sum[:], now.Load()[:]) == 1
	}, err
}

// maxPickerConnections bounds the data planes' connections. Envoy opens one for each of its
// threads.
const maxPickerConnections = 4096

// pickerListener is the endpoint picker and its port. Connections wait there until the node has
// started.
type pickerListener struct {
	net.Listener
	server *picker.Server
}

// openPicker opens the port of --picker, if that is set.
func (n *Node) openPicker() error {
	access := &n.settings.Access
	if access.Picker == "" {
		return nil
	}
	admin := n.adminConfig()
	cfg := picker.Config{
		Pick: n.proxy.Pick, Refused: n.proxy.NoteRefusedStream, Guard: n.proxy.Guard, Ready: admin.Ready,
		WriteIdle: func() time.Duration { return n.current.Load().Proxy.WriteIdle },
	}
	certificates, err := n.followTLS("picker", access.PickerTLS)
	if err != nil {
		return err
	}
	if certificates != nil {
		cfg.TLS = certificates.Config()
	}
	server, err := picker.New(cfg)
	if err != nil {
		return err
	}
	l, err := n.listen(access.Picker)
	if err != nil {
		return listenError("picker", err)
	}
	n.picker = &pickerListener{netutil.LimitListener(l, maxPickerConnections), server}
	return nil
}

// servePicker returns when the picker is shut down or closed.
func (n *Node) servePicker() {
	n.log.Info("picking endpoints", "picker", n.picker.Addr().String())
	if err := n.picker.server.Serve(n.picker); err != nil {
		n.failed <- fmt.Errorf("serve --picker: %w", err)
	}
}

// drainPicker lets open streams finish, and disconnects them after limit.
func (n *Node) drainPicker(limit time.Duration) {
	server := n.picker.server
	if !server.Shutdown(limit) {
		n.log.Warn("requests disconnected", "listener", "picker", "in_flight", n.proxy.InFlight(), "timeout", limit)
		server.CutRequests(intake.ErrShuttingDown)
		server.Shutdown(cutGrace)
	}
	server.Close()
}

func (l *pickerListener) close() {
	l.server.Close()
	l.Listener.Close() // in case it was never served
}
