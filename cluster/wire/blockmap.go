package wire

import (
	"encoding/binary"
	"time"

	"kvca/state/blockmap"
)

// MaxRun is the maximum number of hashes in a run (32 KiB).
const MaxRun = 4096

// Step says how certain the locations of a run are.
type Step uint8

const (
	// Learned locations come from an answer.
	Learned Step = iota
	// Announced locations are tentative: their request is routed and not yet answered.
	Announced
	// Confirmed turns the locations of an announcement into learned ones. The run has no hashes.
	Confirmed
	// Retracted ends an announcement and leaves learned locations alone. The run has no hashes.
	Retracted
)

// Run is a path of blocks that a backend holds, or has dropped.
type Run struct {
	Key        uint64
	Generation uint64
	// Dropped removes the hashes. It is a hint: it does not undo what other nodes learn later.
	Dropped bool
	// Idle is how long ago the blocks were used, in whole milliseconds.
	Idle   time.Duration
	Parent uint64
	// Hashes are the blocks from the first after the parent.
	Hashes []uint64
	Step   Step
	// Announcement is the sender's number for a request, from 1. Learned runs travel without it.
	Announcement uint64
}

// AppendRun appends a run of at most MaxRun hashes.
func AppendRun(b []byte, r *Run) []byte {
	b = appendU64(b, r.Key)
	b = binary.AppendUvarint(b, r.Generation)
	b = append(b, flag(r.Dropped, 1)|byte(r.Step)<<1)
	if r.Step != Learned {
		b = binary.AppendUvarint(b, r.Announcement)
	}
	b = appendAmount(b, r.Idle.Milliseconds())
	b = appendU64(b, r.Parent)
	return appendHashes(b, r.Hashes)
}

// Run reads a run into dst, reusing its Hashes.
func (r *Reader) Run(dst *Run) {
	dst.Key, dst.Generation = r.U64(), r.Uvarint()
	flags := r.U8()
	dst.Dropped = flags&1 != 0
	dst.Step = Step(flags >> 1 & 3)
	dst.Announcement = 0
	if dst.Step != Learned {
		dst.Announcement = r.Uvarint()
	}
	dst.Idle = time.Duration(min(r.Uvarint(), maxIdle)) * time.Millisecond
	dst.Parent = r.U64()
	dst.Hashes = dst.Hashes[:0]
	n := r.Count(8)
	if n > MaxRun {
		r.fail()
		return
	}
	for range n {
		dst.Hashes = append(dst.Hashes, r.U64())
	}
}

// maxIdle is more than any location's time to live, in milliseconds.
const maxIdle = 1 << 40

// AppendDelta appends a Delta frame's header; runs follow up to its end.
func AppendDelta(b []byte, seq uint64) []byte { return appendU64(b, seq) }

// Delta reads a Delta frame's header.
func (r *Reader) Delta() (seq uint64) { return r.U64() }

// AppendAck appends an Ack frame. Deltas up to seq are applied; held is the time since the last.
func AppendAck(b []byte, seq uint64, held time.Duration) []byte {
	return appendAmount(appendU64(b, seq), held.Microseconds())
}

// Ack reads an Ack frame.
func (r *Reader) Ack() (seq uint64, held time.Duration) {
	return r.U64(), time.Duration(min(r.Uvarint(), maxIdle)) * time.Microsecond
}

// AppendDigest appends a Digest frame, which requests at most limit locations (0 for all).
func AppendDigest(b []byte, round uint64, limit int, d *blockmap.Digest) []byte {
	b = appendAmount(appendU64(b, round), int64(limit))
	for _, v := range d {
		b = appendU64(b, v)
	}
	return b
}

// Digest reads a Digest frame.
func (r *Reader) Digest(d *blockmap.Digest) (round uint64, limit int) {
	round, limit = r.U64(), int(min(r.Uvarint(), 1<<31))
	for i := range d {
		d[i] = r.U64()
	}
	return round, limit
}

// AppendDigestScope appends to a Digest frame the keys of the backends that it is about.
func AppendDigestScope(b []byte, keys []uint64) []byte { return appendHashes(b, keys) }

// DigestScope reads the keys after a digest. Without any list, scoped is false: all backends are
// meant.
func (r *Reader) DigestScope() (keys []uint64, scoped bool) {
	if r.Rest() == 0 {
		return nil, false
	}
	return r.hashes(nil), true
}

// AppendDigestMaxIdle appends to a Digest frame, after its scope, for how long the requested
// locations may have been idle. It also says that the digest has all locations, whatever the Ages
// frames reported.
func AppendDigestMaxIdle(b []byte, idle time.Duration) []byte {
	return appendAmount(b, idle.Milliseconds()+1)
}

// DigestMaxIdle reads the idle time after a digest's scope, rounded up. ok is false if there is
// none.
func (r *Reader) DigestMaxIdle() (idle time.Duration, ok bool) {
	if r.Rest() == 0 {
		return 0, false
	}
	return time.Duration(min(r.Uvarint(), maxIdle)) * time.Millisecond, true
}

// AppendPage appends a Page frame's header; runs follow up to its end.
func AppendPage(b []byte, round uint64) []byte { return appendU64(b, round) }

// Page reads a Page frame's header.
func (r *Reader) Page() (round uint64) { return r.U64() }

// AppendPageEnd appends a PageEnd frame with the totals of a round.
func AppendPageEnd(b []byte, round uint64, buckets, locations int, more bool) []byte {
	b = binary.AppendUvarint(appendU64(b, round), uint64(buckets))
	b = binary.AppendUvarint(b, uint64(locations))
	return append(b, flag(more, 1))
}

// PageEnd reads a PageEnd frame: in how many buckets the two differ, how many
// locations were sent, and whether the limit has cut them off.
func (r *Reader) PageEnd() (round uint64, buckets, locations int, more bool) {
	return r.U64(), int(min(r.Uvarint(), 1<<31)), int(min(r.Uvarint(), 1<<31)), r.U8() != 0
}

// AppendPageAck appends a PageAck frame with the bytes applied so far in a round.
func AppendPageAck(b []byte, round, bytes uint64) []byte {
	return binary.AppendUvarint(appendU64(b, round), bytes)
}

// PageAck reads a PageAck frame.
func (r *Reader) PageAck() (round, bytes uint64) { return r.U64(), r.Uvarint() }

// AppendAge appends an element of an Ages frame. age is the idle time, in milliseconds plus one, of
// the location that the backend's mirror would evict next, or 0 if the mirror is not full.
func AppendAge(b []byte, key uint64, age uint64) []byte {
	return binary.AppendUvarint(appendU64(b, key), age)
}

// Age reads one element of an Ages frame.
func (r *Reader) Age() (key, age uint64) { return r.U64(), r.Uvarint() }
