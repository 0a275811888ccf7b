package wire

import "time"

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
