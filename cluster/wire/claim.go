package wire

import (
	"encoding/binary"
	"math"
	"time"
)

// MaxClaimKeys bounds the keys of a claim.
const MaxClaimKeys = 16

// AppendClaim appends a Claim frame: the sender's number for the call, and 1 to MaxClaimKeys keys.
func AppendClaim(b []byte, call uint64, keys []uint64) []byte {
	return appendHashes(appendU64(b, call), keys)
}

// Claim reads a Claim frame.
func (r *Reader) Claim() (call uint64, keys []uint64) {
	call = r.U64()
	keys = r.hashes(nil)
	if len(keys) == 0 || len(keys) > MaxClaimKeys {
		r.fail()
	}
	return call, keys
}

// ClaimResult is a home node's answer to a claim.
type ClaimResult struct {
	// Earlier counts the earlier claims that had each key. It is empty for the first claim.
	Earlier []uint32
	// Remaining is for how long the first claim still holds, in whole microseconds.
	Remaining time.Duration
}

// AppendClaimResult appends a Claimed frame.
func AppendClaimResult(b []byte, call uint64, c ClaimResult) []byte {
	b = appendAmount(appendU64(b, call), c.Remaining.Microseconds())
	b = binary.AppendUvarint(b, uint64(len(c.Earlier)))
	for _, n := range c.Earlier {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

// ClaimResult reads a Claimed frame.
func (r *Reader) ClaimResult() (call uint64, c ClaimResult) {
	call = r.U64()
	c.Remaining = time.Duration(min(r.Uvarint(), maxIdle)) * time.Microsecond
	for range r.bounded(MaxClaimKeys) {
		c.Earlier = append(c.Earlier, uint32(min(r.Uvarint(), math.MaxUint32)))
	}
	return call, c
}
