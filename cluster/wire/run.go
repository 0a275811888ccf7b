package wire

import (
	"encoding/binary"
	"time"
)

// MaxRun is the maximum number of hashes in a run (32 KiB).
const MaxRun = 4096

// Step says how certain the locations of a run are. Peers without link.Announcements know only
// Learned.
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
