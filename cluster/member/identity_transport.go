package member

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
)

// errOtherNode is for a member's address at which another node listens.
var errOtherNode = errors.New("another node has this address")

// identityTransport keeps what is meant for a member from other nodes at its address.
//
// An address is no identity: when a member is killed, a node of another cluster may get its
// address, and may have the same cluster name and secret. One exchange of member lists with that
// node, or one gossiped join, would make the two clusters one.
type identityTransport struct {
	*labelTransport
	m *Members
}

// slashInName stands for the slashes of a name on its way through memberlist's Join, which ends a
// name at the first one.
const slashInName = "\x00"

// joinText returns an address as memberlist's Join takes it: [NAME/]IP:PORT.
func joinText(a memberlist.Address) string {
	if a.Name == "" {
		return a.Addr
	}
	return strings.ReplaceAll(a.Name, "/", slashInName) + "/" + a.Addr
}

// DialAddressTimeout checks the name of a member before an exchange of member lists. A join address
// has no name. A probe has less time than streamTimeout, and needs no check: it holds nothing but
// that name.
func (t identityTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if a.Name != "" && timeout == streamTimeout {
		a.Name = strings.ReplaceAll(a.Name, slashInName, "/")
		if err := t.checkName(a); err != nil {
			return nil, fmt.Errorf("call %s: %w", a.Name, err)
		}
		t.m.onPacket(a.Addr)
	}
	return t.labelTransport.DialAddressTimeout(a, timeout)
}

// checkName sends memberlist's ping over TCP, which works where UDP is blocked. A node of any
// release answers a ping for its own name, and hangs up on any other. The answer is not read: a
// node that could not decrypt the ping can't decrypt a member list either.
func (t identityTransport) checkName(a memberlist.Address) error {
	ping, err := t.m.keys.sealStream(appendMsgpack([]byte{pingMsg}, map[string]any{"SeqNo": 0, "Node": a.Name}), t.label)
	if err != nil {
		return err
	}
	c, err := t.labelTransport.DialAddressTimeout(a, streamTimeout)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := memberlist.AddLabelHeaderToStream(c, t.label); err != nil {
		return err
	}
	if _, err := c.Write(ping); err != nil {
		return err
	}
	_, err = c.Read(make([]byte, 1))
	if errors.Is(err, io.EOF) {
		return errOtherNode
	}
	return err
}

// WriteToAddress drops the packets for a lost member that has been silent since. memberlist gossips
// to the dead for 30 s.
func (t identityTransport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	if t.m.isSilent(a) {
		return time.Now(), nil
	}
	return t.labelTransport.WriteToAddress(b, a)
}
