package accesslog

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"strconv"

	"github.com/dchest/siphash"
)

// addressMask formats client addresses as Config.Client says.
type addressMask struct {
	how    string
	k0, k1 uint64 // of the hashes
}

// newAddressMask derives a hash key that reveals nothing about other uses of secret. Without a secret
// the key is random, because unkeyed address hashes can be reversed by trying them all.
func newAddressMask(how string, secret []byte) *addressMask {
	if len(secret) == 0 {
		secret = make([]byte, 16)
		rand.Read(secret) // never fails
	}
	key := sha256.Sum256(append([]byte("kvca access log client\x00"), secret...))
	return &addressMask{how: how, k0: binary.LittleEndian.Uint64(key[:8]), k1: binary.LittleEndian.Uint64(key[8:16])}
}

// append appends a valid address, masked.
func (c *addressMask) append(b []byte, a netip.Addr) []byte {
	a = a.Unmap().WithZone("")
	switch c.how {
	case ClientFull:
		return a.AppendTo(b)
	case ClientNetwork:
		bits := 24
		if a.Is6() {
			bits = 48
		}
		return netip.PrefixFrom(a, bits).Masked().AppendTo(b)
	case ClientHash:
		bytes := a.As16()
		h := siphash.Hash(c.k0, c.k1, bytes[:])
		for shift := 60; shift >= 0; shift -= 4 {
			b = strconv.AppendUint(b, h>>shift&15, 16)
		}
	}
	return b
}
