package member

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/hashicorp/memberlist"
)

// Meta is what a node says about itself; memberlist carries it to everyone.
type Meta struct {
	// Link is the address of the peer link, "ip:port".
	Link string
	// Boot is when the process started, in Unix nanoseconds. It distinguishes the node's runs, and
	// orders the members that wait for a place.
	Boot uint64
	// MinProtocol and MaxProtocol are the versions of the link's protocol it speaks.
	MinProtocol, MaxProtocol uint8
	// Cluster is the cluster's name. New sets it from the configuration.
	Cluster string
	// BlockSize is the bytes of a block.
	BlockSize int
	// KeyCheck distinguishes hash keys without revealing them.
	KeyCheck uint64
	// Mixed means that the node accepts other block sizes. New sets it.
	Mixed bool
	// Zone is where the node runs, for display.
	Zone string
	// Client and Admin are its HTTP addresses, for display.
	Client, Admin string
	// Updates means that the node takes loads and locations by gossip; see Update.
	Updates bool
	// Keys says whether the node's clients need API keys. It alone may change while the node runs:
	// see Members.SetKeyPolicy.
	Keys KeyPolicy
}

// KeyPolicy is what a node says about its clients' API keys.
type KeyPolicy uint8

const (
	// KeysUnknown means that the node uses its cluster's API keys, and serves no client because it
	// has not yet reached a join address.
	KeysUnknown KeyPolicy = iota
	// KeysRequired means that the node checks keys, or serves no client until it can.
	KeysRequired
	// KeysNotNeeded means that the node serves every client, because neither its files nor its
	// cluster have keys.
	KeysNotNeeded
	// KeysUndeclared says nothing about the cluster. The node is starting, or serves every client
	// on purpose.
	KeysUndeclared
)

// keyPolicyShift is where the two bits of a KeyPolicy stand in the flags.
const keyPolicyShift = 3

// metaLayout is the first byte of the metadata. Appending fields does not change it, since older
// nodes skip them. It is not MessagePack, because released nodes refuse a member with any other
// layout.
const metaLayout = 1

const (
	maxMetaString = 128 // of one field
	maxBlockSize  = 1 << 30
)

var errMetaShort = errors.New("metadata ends early")

// fields are the strings in the order of the wire.
func (m *Meta) fields() []*string {
	return []*string{&m.Cluster, &m.Link, &m.Zone, &m.Client, &m.Admin}
}

// encode gives m's wire form:
//
//	u8 layout | u64 boot | u8 min | u8 max | u32 block size | u64 key check | u8 flags |
//	five strings, each u8 length and bytes: cluster, link, zone, client, admin
//
// integers little-endian. It is at most memberlist.MetaMaxSize bytes, or an error.
//
// The flag bits are 1 for Mixed and 4 for Updates. Bits 8 and 16 hold Keys. Bit 2 is ignored.
func (m *Meta) encode() ([]byte, error) {
	b := make([]byte, 0, memberlist.MetaMaxSize)
	b = append(b, metaLayout)
	b = binary.LittleEndian.AppendUint64(b, m.Boot)
	b = append(b, m.MinProtocol, m.MaxProtocol)
	b = binary.LittleEndian.AppendUint32(b, uint32(m.BlockSize))
	b = binary.LittleEndian.AppendUint64(b, m.KeyCheck)
	var flags byte
	if m.Mixed {
		flags |= 1
	}
	if m.Updates {
		flags |= 4
	}
	flags |= byte(m.Keys&3) << keyPolicyShift
	b = append(b, flags)
	for _, s := range m.fields() {
		if len(*s) > maxMetaString {
			return nil, fmt.Errorf("metadata string %.20q... has %d bytes, at most %d fit", *s, len(*s), maxMetaString)
		}
		b = append(append(b, byte(len(*s))), *s...)
	}
	if len(b) > memberlist.MetaMaxSize {
		return nil, fmt.Errorf("metadata has %d bytes, at most %d fit: shorten the zone or the addresses", len(b), memberlist.MetaMaxSize)
	}
	return b, nil
}

// decodeMeta reads what encode wrote, and skips what a newer node wrote after it.
func decodeMeta(b []byte) (Meta, error) {
	const fixed = 1 + 8 + 2 + 4 + 8 + 1
	if len(b) > 0 && b[0] != metaLayout {
		return Meta{}, fmt.Errorf("metadata of layout %d there, %d here", b[0], metaLayout)
	}
	if len(b) < fixed {
		return Meta{}, errMetaShort
	}
	m := Meta{
		Boot:        binary.LittleEndian.Uint64(b[1:]),
		MinProtocol: b[9], MaxProtocol: b[10],
		BlockSize: int(binary.LittleEndian.Uint32(b[11:])),
		KeyCheck:  binary.LittleEndian.Uint64(b[15:]),
		Mixed:     b[23]&1 != 0,
		Updates:   b[23]&4 != 0,
		Keys:      KeyPolicy(b[23]>>keyPolicyShift) & 3,
	}
	rest := b[fixed:]
	for _, s := range m.fields() {
		if len(rest) < 1 || len(rest) < 1+int(rest[0]) {
			return Meta{}, errMetaShort
		}
		*s = string(rest[1 : 1+int(rest[0])])
		rest = rest[1+len(*s):]
	}
	return m, m.validate()
}

// validate rejects values that no node would send.
func (m *Meta) validate() error {
	switch {
	case m.MinProtocol == 0 || m.MinProtocol > m.MaxProtocol:
		return fmt.Errorf("protocol range %d..%d is invalid", m.MinProtocol, m.MaxProtocol)
	case m.BlockSize <= 0 || m.BlockSize > maxBlockSize:
		return fmt.Errorf("block size %d is invalid", m.BlockSize)
	}
	for _, s := range m.fields() {
		if len(*s) > maxMetaString {
			return fmt.Errorf("a string has %d bytes, at most %d fit", len(*s), maxMetaString)
		}
	}
	return nil
}
