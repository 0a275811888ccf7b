package wire

import "time"

// RelayTerms is the body of a RelayOffer frame.
type RelayTerms struct {
	// Members identifies the set of nodes that the relay reaches.
	Members uint64
	// WantsLoads asks for complete subtotals, which repair lost ones.
	WantsLoads bool
	// Lag is how long the relay's latest delta took to the slowest peer.
	Lag time.Duration
}

// AppendRelayTerms appends a RelayOffer frame's body.
func AppendRelayTerms(b []byte, t RelayTerms) []byte {
	return appendAmount(append(appendU64(b, t.Members), flag(t.WantsLoads, 1)), int64(t.Lag))
}

// RelayTerms reads a RelayOffer frame. It caps the lag at an hour.
func (r *Reader) RelayTerms() RelayTerms {
	return RelayTerms{Members: r.U64(), WantsLoads: r.U8()&1 != 0, Lag: min(time.Duration(r.Amount()), time.Hour)}
}

// AppendOrigin appends the start of a RelayedSubtotals frame: the process whose Subtotals follow.
func AppendOrigin(b []byte, node string, boot uint64) []byte {
	return appendU64(AppendBytes(b, []byte(node)), boot)
}

// Origin reads the start of a RelayedSubtotals frame.
func (r *Reader) Origin() (node string, boot uint64) { return string(r.Bytes()), r.U64() }
