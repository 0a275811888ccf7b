package wire

import (
	"encoding/binary"

	"kvca/state/session"
)

// AppendRankEntry appends one element of a Ranks frame, in at most 18 bytes.
func AppendRankEntry(b []byte, e session.RankEntry) []byte {
	return binary.AppendUvarint(appendU64(b, e.Key), e.Holders)
}

// RankEntry reads one element of a Ranks frame.
func (r *Reader) RankEntry() session.RankEntry {
	return session.RankEntry{Key: r.U64(), Holders: r.Uvarint()}
}
