package wire

import (
	"encoding/binary"

	"kvca/state/kvindex"
)

// Event is an engine's report, relayed by an agent, that blocks were stored in or removed from a
// tier.
type Event struct {
	// Removed means that Stored.Hashes left Stored.Tier. The other fields of Stored are then
	// unused.
	Removed bool
	Stored  kvindex.Stored
	// HitEnd, unless it is EndsAnywhere, says whether the block Stored.Parent is a checkpoint. Such an
	// event has no blocks of its own, so it changes nothing on an older node.
	HitEnd kvindex.HitEnd
}

const (
	eventRemoved = 1 << iota
	eventParent
	eventExtras
)

// eventHitEndAt is the first bit of HitEnd among an event's flags.
const eventHitEndAt = 3

// AppendEvent appends one event.
func AppendEvent(b []byte, e *Event) []byte {
	s := &e.Stored
	flags := flag(e.Removed, eventRemoved) | flag(s.HasParent, eventParent) | flag(s.Extras != nil, eventExtras)
	b = append(b, flags|byte(e.HitEnd&hitEndMask)<<eventHitEndAt, byte(s.Tier))
	b = appendHashes(b, s.Hashes)
	if e.Removed {
		return b
	}
	if s.HasParent {
		b = appendU64(b, s.Parent)
	}
	b = binary.AppendUvarint(b, uint64(s.BlockSize))
	b = appendWord(appendWord(b, s.LoRA), s.Salt)
	b = binary.AppendUvarint(b, uint64(len(s.Tokens)))
	for _, t := range s.Tokens {
		b = binary.AppendUvarint(b, uint64(t))
	}
	if s.Extras != nil {
		b = appendHashes(b, s.Extras)
	}
	return b
}

func appendHashes(b []byte, list []uint64) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, h := range list {
		b = appendU64(b, h)
	}
	return b
}

// Event reads one event into dst, reusing its slices.
func (r *Reader) Event(dst *Event) {
	flags, s := r.U8(), &dst.Stored
	dst.Removed = flags&eventRemoved != 0
	dst.HitEnd = kvindex.HitEnd(flags >> eventHitEndAt & hitEndMask)
	*s = kvindex.Stored{Hashes: s.Hashes, Tokens: s.Tokens[:0], Tier: kvindex.Tier(r.U8())}
	if s.Tier >= kvindex.Tiers {
		r.fail()
	}
	s.Hashes = r.hashes(s.Hashes)
	if dst.Removed {
		return
	}
	if s.HasParent = flags&eventParent != 0; s.HasParent {
		s.Parent = r.U64()
	}
	s.BlockSize = r.bounded(MaxBlockSize)
	s.LoRA, s.Salt = r.text(MaxWord), r.text(MaxWord)
	for range r.Count(1) {
		s.Tokens = append(s.Tokens, r.token())
	}
	if flags&eventExtras != 0 {
		s.Extras = r.hashes(make([]uint64, 0, len(s.Hashes)))
	}
	if s.Extras != nil && len(s.Extras) != len(s.Hashes) {
		r.fail()
	}
}

func (r *Reader) hashes(dst []uint64) []uint64 {
	dst = dst[:0]
	for range r.Count(8) {
		dst = append(dst, r.U64())
	}
	return dst
}
