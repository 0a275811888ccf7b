package chain

import (
	"encoding/binary"

	"github.com/dchest/siphash"
)

// maxMarks is how many marks one chain keeps: the last ones. Between two turns
// of a conversation lie an answer and what follows it, rarely more than a few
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

// Ends is like Marks, but also has the points that fell on a block's end, each with that block's hash. So its last
// entry is always the last point that was marked.
func (h *Hasher) Ends() []Mark { return h.ends }
