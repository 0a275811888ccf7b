package member

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/hashicorp/memberlist"
)

// open binds the sockets and creates memberlist on them.
func (m *Members) open(at addresses) error {
	logger := newGossipLog(m.log, m.handleLogEvent)
	inner := m.config.Transport
	if inner == nil {
		t, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{at.bind.Addr().String()}, BindPort: int(at.bind.Port()), Logger: logger,
		})
		if err != nil {
			return fmt.Errorf("open gossip at %s: %w", at.bind, err)
		}
		inner = t
	}
	settings := m.settings()
	settings.Logger = logger
	if at.advertise.IsValid() {
		settings.AdvertiseAddr = at.advertise.Addr().String()
		settings.AdvertisePort = int(at.advertise.Port())
		if t, ok := inner.(*memberlist.NetTransport); ok && settings.AdvertisePort == 0 {
			settings.AdvertisePort = t.GetAutoBindPort()
		}
	}
	ip, port, err := inner.FinalAdvertiseAddr(settings.AdvertiseAddr, settings.AdvertisePort)
	if err != nil {
		return errors.Join(fmt.Errorf("advertised gossip address: %w", err), inner.Shutdown())
	}
	m.self = net.JoinHostPort(ip.String(), strconv.Itoa(port))
	g := newLabelTransport(inner, m.config.Cluster, m.keys != nil, m)
	settings.Transport = identityTransport{g, m}
	if m.list, err = memberlist.Create(settings); err != nil {
		return errors.Join(fmt.Errorf("start gossip: %w", err), g.Shutdown())
	}
	return nil
}

// These scale how often a message is gossiped. memberlist's default misses about one delivery in a
// hundred, which state exchanges repair. Facts are few, small and repaired only over links, so they
// are sent more often and miss one in a hundred thousand.
const (
	retransmitMult     = 4
	retransmitFactMult = 10
)

// streamTimeout bounds each step of an exchange of member lists.
const streamTimeout = 2 * time.Second

// settings are memberlist's: a crash is known in two to four seconds, and a name can
// move to another address five seconds after that.
func (m *Members) settings() *memberlist.Config {
	h := hooks{m}
	s := memberlist.DefaultLANConfig()
	s.Name = m.config.Name
	s.Label, s.SkipInboundLabelCheck = m.config.Cluster, true // labelTransport checks
	s.EnableCompression = false                               // packets are filled before they are compressed
	s.ProbeInterval, s.ProbeTimeout = 500*time.Millisecond, 200*time.Millisecond
	s.SuspicionMult = 3
	s.SuspicionMaxTimeoutMult = 2 // with few nodes there may be none to confirm
	s.AwarenessMaxMultiplier = 4
	s.RetransmitMult = retransmitMult
	s.DeadNodeReclaimTime = 5 * time.Second
	s.PushPullInterval = 15 * time.Second
	s.TCPTimeout = streamTimeout
	s.Delegate, s.Events, s.Alive, s.Merge, s.Conflict, s.Ping = h, h, h, h, h, h
	if m.keys != nil {
		s.Keyring = m.keys.ring
	}
	return s
}
