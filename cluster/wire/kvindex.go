package wire

import (
	"encoding/binary"
	"math"
	"time"

	"kvca/state/kvindex"
)

// Limits on the description of a source. A frame that exceeds them is malformed.
const (
	// MaxRank is more than any engine's data-parallel ranks.
	MaxRank = 1 << 16
	// MaxWord bounds a model name, a problem text and a backend id, in bytes.
	MaxWord = 512
	// MaxBlockSize bounds an engine's block, in tokens.
	MaxBlockSize = 1 << 20
)

// SourceID identifies a source of the KV index by its backend's key and its rank.
type SourceID struct {
	Key  uint64
	Rank int
}

// AppendSourceID appends a source's name.
func AppendSourceID(b []byte, id SourceID) []byte {
	return binary.AppendUvarint(appendU64(b, id.Key), uint64(id.Rank))
}

// SourceID reads a source's name.
func (r *Reader) SourceID() SourceID {
	return SourceID{Key: r.U64(), Rank: r.bounded(MaxRank)}
}

// bounded reads a number and marks the frame as malformed if it exceeds most.
func (r *Reader) bounded(most uint64) int {
	v := r.Uvarint()
	if v > most {
		r.fail()
		return 0
	}
	return int(v)
}

// text reads a string and marks the frame as malformed if it exceeds most bytes.
func (r *Reader) text(most int) string {
	b := r.Bytes()
	if len(b) > most {
		r.fail()
		return ""
	}
	return string(b)
}

// appendWord appends a string, truncated to MaxWord bytes.
func appendWord(b []byte, s string) []byte { return AppendBytes(b, s[:min(len(s), MaxWord)]) }

// SourceOffer describes a source that the sender publishes.
type SourceOffer struct {
	ID SourceID
	// Live means that the source reflects the engine's current cache.
	Live bool
	// Gone withdraws the offer. Only ID is used then.
	Gone  bool
	Model string
	// Problem explains why the source is not live.
	Problem string
}

const (
	offerLive = 1 << iota
	offerGone
)

// AppendSourceOffer appends a KVOffer frame.
func AppendSourceOffer(b []byte, o *SourceOffer) []byte {
	b = append(AppendSourceID(b, o.ID), flag(o.Live, offerLive)|flag(o.Gone, offerGone))
	return appendWord(appendWord(b, o.Model), o.Problem)
}

// SourceOffer reads a KVOffer frame.
func (r *Reader) SourceOffer() SourceOffer {
	o := SourceOffer{ID: r.SourceID()}
	flags := r.U8()
	o.Live, o.Gone = flags&offerLive != 0, flags&offerGone != 0
	o.Model, o.Problem = r.text(MaxWord), r.text(MaxWord)
	return o
}

// AppendAgentOffer appends an AgentOffer frame: an offer of a backend by its id.
func AppendAgentOffer(b []byte, backend string, o *SourceOffer) []byte {
	return AppendSourceOffer(appendWord(b, backend), o)
}

// AgentOffer reads an AgentOffer frame.
func (r *Reader) AgentOffer() (backend string, o SourceOffer) {
	return r.text(MaxWord), r.SourceOffer()
}

func flag(on bool, bit byte) byte {
	if on {
		return bit
	}
	return 0
}

// AppendWant appends a KVWant frame, which subscribes to a source (with a full copy) or
// unsubscribes.
func AppendWant(b []byte, id SourceID, want bool) []byte {
	return append(AppendSourceID(b, id), flag(want, 1))
}

// Want reads a KVWant frame.
func (r *Reader) Want() (id SourceID, want bool) { return r.SourceID(), r.U8()&1 != 0 }

// Part is the head of a KVPart or an AgentPart frame.
type Part struct {
	ID SourceID
	// Epoch numbers a publisher's streams; a higher one replaces all earlier ones. Seq numbers the
	// parts of a stream from 1; a gap ends the stream.
	Epoch, Seq uint64
	// Begin marks the first part of a stream. The receiver starts empty.
	Begin bool
	// Reset means that the engine dropped all blocks sent before this part.
	Reset bool
	// Last ends the copy: what follows are changes.
	Last bool
	// Ack asks for an acknowledgement.
	Ack bool
	// BlockSize is the size of the blocks, in tokens; 0 if it is not known yet.
	BlockSize int
}

const (
	partBegin = 1 << iota
	partReset
	partLast
	partAck
)

// AppendPart appends the head of a part.
func AppendPart(b []byte, p *Part) []byte {
	b = appendU64(AppendSourceID(b, p.ID), p.Epoch)
	b = binary.AppendUvarint(b, p.Seq)
	b = append(b, flag(p.Begin, partBegin)|flag(p.Reset, partReset)|flag(p.Last, partLast)|flag(p.Ack, partAck))
	return binary.AppendUvarint(b, uint64(p.BlockSize))
}

// Part reads the header of a part. The rest of a KVPart frame is read with Held, the rest of an
// AgentPart frame with Event.
func (r *Reader) Part() Part {
	p := Part{ID: r.SourceID(), Epoch: r.U64(), Seq: r.Uvarint()}
	flags := r.U8()
	p.Begin, p.Reset = flags&partBegin != 0, flags&partReset != 0
	p.Last, p.Ack = flags&partLast != 0, flags&partAck != 0
	p.BlockSize = r.bounded(MaxBlockSize)
	return p
}

// AppendKVAck appends a KVAck frame: all parts of that stream up to seq are applied.
func AppendKVAck(b []byte, id SourceID, epoch, seq uint64) []byte {
	return binary.AppendUvarint(appendU64(AppendSourceID(b, id), epoch), seq)
}

// KVAck reads a KVAck frame.
func (r *Reader) KVAck() (id SourceID, epoch, seq uint64) {
	return r.SourceID(), r.U64(), r.Uvarint()
}

// A block has one byte with a bit for each tier (such as GPU or CPU memory) that holds it, and its
// HitEnd above those. That says whether the block is a checkpoint: in some models a cache hit can
// end only with one.
const (
	allTiers   = 1<<kvindex.Tiers - 1
	hitEndMask = 3
)

// AppendHeld appends one block. Its sample is its first two tokens, for the admin API. A removed
// block has no tier and no sample.
func AppendHeld(b []byte, h *kvindex.Held) []byte {
	b = append(appendU64(b, h.Key), h.Tiers&allTiers|byte(h.HitEnd&hitEndMask)<<kvindex.Tiers)
	if h.Tiers&allTiers == 0 {
		return b
	}
	b = binary.AppendUvarint(b, uint64(h.Sample[0]))
	return binary.AppendUvarint(b, uint64(h.Sample[1]))
}

// Held reads one block.
func (r *Reader) Held() kvindex.Held {
	key, flags := r.U64(), r.U8()
	h := kvindex.Held{Key: key, Tiers: flags & allTiers, HitEnd: kvindex.HitEnd(flags >> kvindex.Tiers & hitEndMask)}
	if h.Tiers != 0 {
		h.Sample = [2]uint32{r.token(), r.token()}
	}
	return h
}

func (r *Reader) token() uint32 { return uint32(r.bounded(math.MaxUint32)) }

// CacheSize is what answers have shown of a backend's cache. A CacheSizes frame is a list of them.
type CacheSize struct {
	Backend uint64 // the backend's key
	Tokens  int64
	Age     time.Duration // since the last correction
}

// AppendCacheSize appends one element of a CacheSizes frame.
func AppendCacheSize(b []byte, s CacheSize) []byte {
	return appendAmount(appendAmount(appendU64(b, s.Backend), s.Tokens), int64(s.Age))
}

// CacheSize reads one element of a CacheSizes frame.
func (r *Reader) CacheSize() CacheSize {
	return CacheSize{Backend: r.U64(), Tokens: r.Amount(), Age: time.Duration(r.Amount())}
}

// Event is an engine's report, relayed by an agent, that blocks were stored in or removed from a
// tier.
type Event struct {
	// Removed means that Stored.Hashes left Stored.Tier. The other fields of Stored are then
	// unused.
	Removed bool
	Stored  kvindex.Stored
	// HitEnd, unless it is EndsAnywhere, says whether the block Stored.Parent is a checkpoint. Such
	// an event has no blocks of its own.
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
