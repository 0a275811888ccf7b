package wire

import (
	"encoding/binary"
	"math"
	"time"

	"kvca/state/session"
)

// Session is the last turn of one session. A Sessions frame is a list of them.
type Session struct {
	Key     uint64
	Backend uint64        // the backend's key
	Bytes   int64         // of the prompt's CBR
	Idle    time.Duration // since the turn
}

// AppendSession appends one element of a Sessions frame.
func AppendSession(b []byte, s Session) []byte {
	return appendAmount(appendAmount(appendU64(appendU64(b, s.Key), s.Backend), s.Bytes), int64(s.Idle))
}

// Session reads one element of a Sessions frame.
func (r *Reader) Session() Session {
	return Session{Key: r.U64(), Backend: r.U64(), Bytes: r.Amount(), Idle: time.Duration(r.Amount())}
}

// ReplacesOpen says that the sender has no waiting or running places but those from this frame on.
// A Places frame is one byte of flags, and then a list of places, each followed by its landmarks.
const ReplacesOpen byte = 1

// Place is a session.Place as it travels. Its Backend and Generation are not sent, and its At and
// Since are ages.
type Place struct {
	session.Place
	Backend uint64 // the backend's key
}

// unheldBit is set in the byte of a place's class if it is Unheld.
const unheldBit = 0x80

// AppendPlace appends one element of a Places frame.
func AppendPlace(b []byte, p *Place) []byte {
	for _, key := range []uint64{p.ID, uint64(p.Model), uint64(p.Conversation), uint64(p.Session), uint64(p.Owner.Tenant), p.Probe.Hash, p.Backend} {
		b = appendU64(b, key)
	}
	class := p.Owner.Class
	if p.Unheld {
		class |= unheldBit
	}
	b = appendF64(append(b, byte(p.Stage), byte(p.Evidence), class), p.Owner.Weight)
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(p.Turn)), uint64(p.Stay))
	b = binary.AppendUvarint(b, uint64(p.Rank))
	b = appendAmount(appendAmount(appendAmount(b, int64(p.Probe.Index)), p.PromptBytes), p.Bytes)
	for _, d := range []time.Duration{p.At, p.Since, p.Keep} {
		b = appendDuration(b, d)
	}
	return b
}

// Place reads one element of a Places frame.
func (r *Reader) Place() (p Place) {
	p.ID = r.U64()
	for _, key := range []*session.Key{&p.Model, &p.Conversation, &p.Session, &p.Owner.Tenant} {
		*key = session.Key(r.U64())
	}
	p.Probe.Hash, p.Backend = r.U64(), r.U64()
	p.Stage, p.Evidence = session.Stage(r.U8()), session.Evidence(r.U8())
	class := r.U8()
	p.Owner.Class, p.Unheld = class&^unheldBit, class&unheldBit != 0
	p.Owner.Weight = r.F64()
	p.Turn, p.Stay = uint32(r.bounded(math.MaxUint32)), uint32(r.bounded(math.MaxUint32))
	p.Rank = r.bounded(session.MaxRanks - 1)
	p.Probe.Index, p.PromptBytes, p.Bytes = r.bounded(math.MaxInt32), r.Amount(), r.Amount()
	p.At, p.Since, p.Keep = r.longDuration(), r.longDuration(), r.duration()
	if p.Stage > session.Ended || p.Evidence > session.Miss || !(p.Owner.Weight > 0) {
		r.fail()
	}
	return p
}

// AppendLandmarks appends the landmarks that follow a place.
func AppendLandmarks(b []byte, l session.Landmarks) []byte {
	return append(binary.AppendUvarint(b, uint64(len(l))), l...)
}

// Landmarks reads what AppendLandmarks has written.
func (r *Reader) Landmarks() session.Landmarks {
	hashes := r.Bytes()
	if len(hashes) > session.MaxLandmarks*session.LandmarkBytes {
		r.fail()
	}
	return session.Landmarks(hashes)
}

// AppendRankEntry appends one element of a Ranks frame, in at most 18 bytes.
func AppendRankEntry(b []byte, e session.RankEntry) []byte {
	return binary.AppendUvarint(appendU64(b, e.Key), e.Holders)
}

// RankEntry reads one element of a Ranks frame.
func (r *Reader) RankEntry() session.RankEntry {
	return session.RankEntry{Key: r.U64(), Holders: r.Uvarint()}
}
