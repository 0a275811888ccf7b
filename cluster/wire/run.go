package wire

import (
	"encoding/binary"
	"time"
)

// MaxRun is the maximum number of hashes in a run (32 KiB).
const MaxRun = 4096

// Run is a path of blocks that a backend holds, or has dropped.
type Run struct {
	Key        uint64
	Generation uint64
	// Dropped retracts the hashes. It is a hint: it does not undo what other nodes learn later.
	Dropped bool
	// Idle is how long ago the blocks were used, in whole milliseconds.
	Idle   time.Duration
	Parent uint64
	// Hashes are the blocks from the first after the parent.
	Hashes []uint64
}

// AppendRun appends a run of at most MaxRun hashes.
func AppendRun(b []byte, r *Run) []byte {
	b = appendU64(b, r.Key)
	b = binary.AppendUvarint(b, r.Generation)
	b = append(b, flag(r.Dropped, 1))
	b = appendAmount(b, r.Idle.Milliseconds())
	b = appendU64(b, r.Parent)
	return appendHashes(b, r.Hashes)
}

// Run reads a run into dst, reusing its Hashes.
func (r *Reader) Run(dst *Run) {
	dst.Key, dst.Generation = r.U64(), r.Uvarint()
	dst.Dropped = r.U8()&1 != 0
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
