package link

import (
	"encoding/binary"
	"errors"
	"fmt"
	"unicode/utf8"
)

// Hello is what both sides of a link say first.
type Hello struct {
	Cluster string
	Node    string
	// Boot identifies the process. It changes with each start.
	Boot uint64
	// The versions of the protocol that this node speaks; the highest that both
	// sides speak is spoken.
	MinProtocol, MaxProtocol uint8
	BlockSize                int
	// KeyCheck is equal where both hash blocks with the same key.
	KeyCheck uint64
	// CBR is the version of the canonical bytes that block hashes are computed from.
	CBR uint8
	// Extensions are the additions to the protocol that the sender knows.
	Extensions Extensions
	// Role is what the sender is.
	Role Role
	// nonce is set in the handshake of an agent, for the proofs.
	nonce nonce
}

// Extensions is a set of up to 64 additions to protocol 1. A node counts a frame of an unknown kind
// as an error, so a new kind needs a new extension, and goes only to peers that have it.
type Extensions uint64

const (
	// Baseline has the extensions of the oldest supported release. A node that lacks one of them is
	// rejected.
	Baseline Extensions = 0b1111
	// AllExtensions are the extensions of this version.
	AllExtensions = Baseline
)

// reservedByte fills a byte of the hello that nodes skip.
const reservedByte = 0xff

// Role is what a side of a link is.
type Role uint8

// The roles.
const (
	NodeRole Role = iota
	AgentRole
)

// A hello is, after its kind: "kvca", lowest and highest protocol (u8 each), boot (u64), key check
// (u64), block size (u32), cluster and node (u8 length and bytes each). Integers are little endian.
// This layout never changes, whatever the protocol's version.
//
// A tail follows. In an agent's hello, and in the answer to it, that is a role (u8) and a nonce. In
// a node's it is the version of its CBR, reservedByte (u8 each) and its extensions (uvarint). A
// node skips what follows the fields that it knows. Its tail must stay within 32 bytes: all
// releases take a longer one for a role and a nonce.
const (
	helloMagic = "kvca"
	helloFixed = len(helloMagic) + 2 + 8 + 8 + 4
	// maxHello bounds a frame before the handshake is complete.
	maxHello = 2048
	maxName  = 255
)

var errNotHello = errors.New("not a hello of this protocol")

func (h *Hello) validate() error {
	switch {
	case !utf8.ValidString(h.Node) || !utf8.ValidString(h.Cluster): // they become labels
		return errors.New("names must be UTF-8")
	case h.Node == "" || len(h.Node) > maxName:
		return fmt.Errorf("node name of %d bytes: must be 1 to %d", len(h.Node), maxName)
	case len(h.Cluster) > maxName:
		return fmt.Errorf("cluster name of %d bytes: must be at most %d", len(h.Cluster), maxName)
	case h.MinProtocol > h.MaxProtocol:
		return fmt.Errorf("protocol range %d..%d is empty", h.MinProtocol, h.MaxProtocol)
	case h.BlockSize < 0 || h.BlockSize > 1<<31-1:
		return fmt.Errorf("block size %d is out of range", h.BlockSize)
	}
	return nil
}

func (h *Hello) append(b []byte) []byte {
	b = append(b, helloMagic...)
	b = append(b, h.MinProtocol, h.MaxProtocol)
	b = binary.LittleEndian.AppendUint64(b, h.Boot)
	b = binary.LittleEndian.AppendUint64(b, h.KeyCheck)
	b = binary.LittleEndian.AppendUint32(b, uint32(h.BlockSize))
	b = append(b, uint8(len(h.Cluster)))
	b = append(b, h.Cluster...)
	b = append(b, uint8(len(h.Node)))
	b = append(b, h.Node...)
	if h.nonce != (nonce{}) {
		return append(append(b, uint8(h.Role)), h.nonce[:]...)
	}
	return binary.AppendUvarint(append(b, h.CBR, reservedByte), uint64(h.Extensions))
}

func decodeHello(b []byte) (*Hello, error) {
	if len(b) < helloFixed || string(b[:len(helloMagic)]) != helloMagic {
		return nil, errNotHello
	}
	b = b[len(helloMagic):]
	h := &Hello{
		MinProtocol: b[0], MaxProtocol: b[1],
		Boot:      binary.LittleEndian.Uint64(b[2:]),
		KeyCheck:  binary.LittleEndian.Uint64(b[10:]),
		BlockSize: int(binary.LittleEndian.Uint32(b[18:])),
	}
	b = b[22:]
	var hasCluster, hasNode bool
	h.Cluster, b, hasCluster = cutString(b)
	h.Node, b, hasNode = cutString(b)
	switch {
	case !hasCluster || !hasNode:
		return nil, errNotHello
	case len(b) >= 1+len(h.nonce):
		h.Role = Role(b[0])
		copy(h.nonce[:], b[1:])
	case len(b) > 1:
		h.CBR = b[0]
		extensions, _ := binary.Uvarint(b[2:]) // 0 if there is none
		h.Extensions = Extensions(extensions)
	}
	if err := h.validate(); err != nil {
		return nil, fmt.Errorf("hello: %w", err)
	}
	return h, nil
}

func cutString(b []byte) (s string, rest []byte, ok bool) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return "", nil, false
	}
	n := 1 + int(b[0])
	return string(b[1:n]), b[n:], true
}

// negotiateVersion returns the version that both speak.
func negotiateVersion(a, b *Hello) (uint8, error) {
	v := min(a.MaxProtocol, b.MaxProtocol)
	if v < max(a.MinProtocol, b.MinProtocol) {
		return 0, fmt.Errorf("no common protocol version: %s speaks %d..%d, %s speaks %d..%d",
			a.Node, a.MinProtocol, a.MaxProtocol, b.Node, b.MinProtocol, b.MaxProtocol)
	}
	return v, nil
}
