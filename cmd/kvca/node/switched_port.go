package node

import (
	"net"
	"sync"
	"time"

	"kvca/internal/socket"
)

// switchedPort is a port that can be opened and shut while a server accepts from it. It begins
// shut.
//
// It is how --listen-when-ready tells a balancer without health checks to go elsewhere. A refused
// connection is the only result after which nginx tries another node with a POST: after any other,
// it can't know that the request has not run.
type switchedPort struct {
	listen func(address string) (net.Listener, error)

	mu       sync.Mutex
	changed  sync.Cond
	address  net.Addr
	open     net.Listener // nil while shut
	isClosed bool
}

func newSwitchedPort(address string, listen func(string) (net.Listener, error)) (*switchedPort, error) {
	resolved, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, err
	}
	p := &switchedPort{listen: listen, address: resolved}
	p.changed.L = &p.mu
	return p, nil
}

// set opens or shuts the port. Connections that it has accepted stay. Only one goroutine may call
// it.
func (p *switchedPort) set(isOpen bool) error {
	if !isOpen {
		finishHandshakes(p)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.changed.Broadcast()
	switch {
	case isOpen && p.open == nil && !p.isClosed:
		l, err := p.listen(p.address.String())
		if err != nil {
			return err
		}
		p.open = l
		p.address = l.Addr() // the port 0 has become another
	case !isOpen:
		p.shut()
	}
	return nil
}

// shut needs mu.
func (p *switchedPort) shut() {
	if p.open != nil {
		p.open.Close() // can only fail if already closed
		p.open = nil
	}
}

// current returns the open port, or nil.
func (p *switchedPort) current() net.Listener {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.open
}

// awaitOpen returns the port once it is open, or nil after Close.
func (p *switchedPort) awaitOpen() net.Listener {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.open == nil && !p.isClosed {
		p.changed.Wait()
	}
	return p.open
}

// Accept waits while the port is shut.
func (p *switchedPort) Accept() (net.Conn, error) {
	for l := p.awaitOpen(); l != nil; l = p.awaitOpen() {
		if c, err := l.Accept(); err == nil || p.current() == l {
			return c, err
		}
	}
	return nil, net.ErrClosed
}

// Close shuts the port permanently.
func (p *switchedPort) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shut()
	p.isClosed = true
	p.changed.Broadcast()
	return nil
}

func (p *switchedPort) Addr() net.Addr {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.address
}

// handshakeGrace is for the handshakes that are in progress as a port closes, and for accepting
// them.
const handshakeGrace = 50 * time.Millisecond

// finishHandshakes prepares a port for closing, which would reset the connections that the system
// has accepted and the server has not.
func finishHandshakes(port net.Listener) {
	if p, isSwitched := port.(*switchedPort); isSwitched {
		port = p.current()
	}
	if socket.IgnoreNewHandshakes(port) {
		time.Sleep(handshakeGrace)
	}
}
