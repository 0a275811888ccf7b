package node

import (
	"fmt"
	"net"
	"time"

	"golang.org/x/net/netutil"

	"kvca/proxy"
	"kvca/proxy/picker"
)

// maxPickerConnections bounds the data planes' connections. Envoy opens one for each of its threads.
const maxPickerConnections = 4096

// pickerListener is the endpoint picker and its port. Connections wait there until the node has started.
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

// drainPicker lets open streams finish, and cuts them off after limit.
func (n *Node) drainPicker(limit time.Duration) {
	server := n.picker.server
	if !server.Shutdown(limit) {
		n.log.Warn("requests cut", "listener", "picker", "in_flight", n.proxy.InFlight(), "timeout", limit)
		server.CutRequests(proxy.ErrShuttingDown)
		server.Shutdown(cutGrace)
	}
	server.Close()
}

func (l *pickerListener) close() {
	l.server.Close()
	l.Listener.Close() // in case it was never served
}
