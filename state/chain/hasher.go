package chain

import (
	"encoding/binary"
	"fmt"

	"github.com/dchest/siphash"
)

// Bounds of a block size, in bytes. Below the lower one a block is shorter than
// the name of the block before it; above the upper one few prompts have a block.
const (
	MinBlockSize = 8
	MaxBlockSize = 64 << 10
)

// nameSize is the length of a block's name, and so of what is put before a block.
const nameSize = 8

// CheckBlockSize says what is wrong with a block size in bytes, or nil: it must
// be a multiple of 8 from MinBlockSize to MaxBlockSize.
func CheckBlockSize(blockSize int) error {
	if blockSize < MinBlockSize || blockSize > MaxBlockSize || blockSize%8 != 0 {
		return fmt.Errorf("block size %d: want a multiple of 8 from %d to %d bytes", blockSize, MinBlockSize, MaxBlockSize)
	}
	return nil
}

// Hasher computes the chain of what is written to it. It is made to be kept and
// used again, by one goroutine at a time; Reset must come before the first Write.
type Hasher struct {
	// Cache may be nil. It changes no hash.
	Cache *Cache

	key    Key
	link   []byte // the name of the last complete block, then the block being filled
	filled int    // bytes of link in use, the name included
	bytes  int64
	hashes []uint64
	marks  []Mark
	ends   []Mark

	markLink []byte // scratch of WriteMarked
}

// Reset starts a new chain. It invalidates the slice that Hashes returned. A block size that
// CheckBlockSize refuses gives a chain without blocks.
func (h *Hasher) Reset(key Key, blockSize int) {
	if CheckBlockSize(blockSize) != nil {
		blockSize = 0
	}
	h.key, h.bytes, h.hashes, h.marks, h.filled = key, 0, h.hashes[:0], h.marks[:0], nameSize
	h.ends = h.ends[:0]
	size := nameSize + blockSize
	if cap(h.link) < size {
		h.link = make([]byte, size)
	}
	h.link = h.link[:size]
	clear(h.link[:nameSize])
}

// Write takes the next canonical bytes, in pieces of any size. It never fails and
// keeps nothing of p.
func (h *Hasher) Write(p []byte) (int, error) {
	n := len(p)
	h.bytes += int64(n)
	if len(h.link) <= nameSize {
		return n, nil
	}
	size := segmentBlocks * (len(h.link) - nameSize)
	if lead := (size - int((h.bytes-int64(n))%int64(size))) % size; h.Cache != nil && n >= lead+size {
		h.writeBlocks(p[:lead])
		for p = p[lead:]; len(p) >= size; p = p[size:] {
			h.writeSegment(p[:size])
		}
	}
	h.writeBlocks(p)
	return n, nil
}

// writeSegment takes segmentBlocks whole blocks, at a block's end.
func (h *Hasher) writeSegment(p []byte) {
	tag := h.Cache.tag(h.key, binary.LittleEndian.Uint64(h.link), p)
	var found bool
	if h.hashes, found = h.Cache.appendHashes(h.hashes, tag); found {
		binary.LittleEndian.PutUint64(h.link, h.hashes[len(h.hashes)-1])
		return
	}
	h.writeBlocks(p)
	h.Cache.store(tag, [segmentBlocks]uint64(h.hashes[len(h.hashes)-segmentBlocks:]))
}

func (h *Hasher) writeBlocks(p []byte) {
	for len(p) > 0 {
		copied := copy(h.link[h.filled:], p)
		p = p[copied:]
		if h.filled += copied; h.filled == len(h.link) {
			h.closeBlock()
		}
	}
}

// closeBlock names the block that has just become full and puts that name before
// the next one.
func (h *Hasher) closeBlock() {
	name := siphash.Hash(h.key.K0, h.key.K1, h.link)
	h.hashes = append(h.hashes, name)
	binary.LittleEndian.PutUint64(h.link, name)
	h.filled = nameSize
}

// Hashes is the chain so far: one hash for each complete block, first to last.
// The slice belongs to the Hasher and is valid until Reset.
func (h *Hasher) Hashes() []uint64 { return h.hashes }

// Bytes is how many bytes have been written since Reset.
func (h *Hasher) Bytes() int64 { return h.bytes }

// maxMarks is how many marks one chain keeps: the last ones. Between two turns
// of a conversation lie a response and what follows it, rarely more than a few
// messages; a mark costs one hash of less than a block.
const maxMarks = 8

// Mark names everything that was written up to a point inside a block, as a block's hash names
// everything up to the block's end. A follow-up repeats the request before it whole, so a mark at
// the end of each message finds that request again even where a turn is shorter than a block:
// blocks alone would treat the first turns of a short conversation as unrelated.
type Mark struct {
	// Bytes is how many canonical bytes the mark names, from the first.
	Bytes int64
	Hash  uint64
}

// Mark sets a mark at what has been written so far. A block's end gets none, since the block's
// own hash says the same. It counts among Ends all the same.
func (h *Hasher) Mark() {
	if h.filled > nameSize || len(h.hashes) > 0 {
		h.addEnd(Mark{Bytes: h.bytes, Hash: h.Sum()}, h.filled > nameSize)
	}
}

func (h *Hasher) addEnd(end Mark, insideBlock bool) {
	h.ends = appendBounded(h.ends, end)
	if insideBlock {
		h.marks = appendBounded(h.marks, end)
	}
}

// appendBounded keeps the last maxMarks.
func appendBounded(marks []Mark, m Mark) []Mark {
	if len(marks) == maxMarks {
		marks = append(marks[:0], marks[1:]...)
	}
	return append(marks, m)
}

// WriteMarked writes p with a mark at each of ends, which are ascending offsets in p. It gives the
// same as Write and Mark in turns, but does not cut p into pieces that are too short for the Cache.
func (h *Hasher) WriteMarked(p []byte, ends []int) {
	start, blockSize, written := h.bytes, len(h.link)-nameSize, 0
	for ; len(ends) > 0 && ends[0] < blockSize; ends = ends[1:] { // their block may begin before p
		h.Write(p[written:ends[0]])
		h.Mark()
		written = ends[0]
	}
	h.Write(p[written:])
	if blockSize <= 0 {
		return
	}
	for _, end := range ends {
		bytes := start + int64(end)
		hash, rest := h.hashes[bytes/int64(blockSize)-1], int(bytes%int64(blockSize))
		if rest > 0 {
			h.markLink = binary.LittleEndian.AppendUint64(h.markLink[:0], hash)
			h.markLink = append(h.markLink, p[end-rest:end]...)
			hash = h.markHash(h.markLink)
		}
		h.addEnd(Mark{Bytes: bytes, Hash: hash}, rest > 0)
	}
}

// markHash names a block's name and the piece of the next block that follows it in link.
func (h *Hasher) markHash(link []byte) uint64 { return siphash.Hash(h.key.K0, ^h.key.K1, link) }

// Sum names everything that has been written: the same as a mark here would, or, at a
// block's end, the block itself.
func (h *Hasher) Sum() uint64 {
	if h.filled == nameSize && len(h.hashes) > 0 {
		return h.hashes[len(h.hashes)-1]
	}
	return h.markHash(h.link[:h.filled])
}

// Marks are the last marks that were set, first to last. The slice belongs to
// the Hasher and is valid until Reset.
func (h *Hasher) Marks() []Mark { return h.marks }

// Ends is like Marks, but also has the points that fell on a block's end, each with that block's
// hash. So its last entry is always the last point that was marked.
func (h *Hasher) Ends() []Mark { return h.ends }
