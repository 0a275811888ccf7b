package wire

import (
	"encoding/binary"
	"math"

	"kvca/state/ledger"
)

// Ask is a Reserve frame without its candidates.
type Ask struct {
	ID ledger.ID
	// Bound is the score above which the owner is to refuse.
	Bound       float64
	ActiveBytes float64
	LoadScale   float64
	ByRequests  bool
	Tie         uint64
}

// Offer is one candidate of a Reserve frame.
type Offer struct {
	Key      uint64
	Cost     float64
	Slowness float64
	Bypass   int64
	Novel    int64
}

// offerBytes is the minimum encoded size of a candidate.
const offerBytes = 8 + 8 + 8 + 1 + 1

// AppendAsk appends a Reserve frame's body up to its candidates, n of them.
func AppendAsk(b []byte, a *Ask, n int) []byte {
	b = appendID(b, a.ID)
	b = appendF64(b, a.Bound)
	b = appendF64(b, a.ActiveBytes)
	b = appendF64(b, a.LoadScale)
	b = append(b, flag(a.ByRequests, 1))
	b = appendU64(b, a.Tie)
	return binary.AppendUvarint(b, uint64(n))
}

// AppendOffer appends one candidate.
func AppendOffer(b []byte, o *Offer) []byte {
	b = appendU64(b, o.Key)
	b = appendF64(b, o.Cost)
	b = appendF64(b, o.Slowness)
	b = appendAmount(b, o.Bypass)
	return appendAmount(b, o.Novel)
}

// Ask reads a Reserve frame up to its candidates, and how many follow.
func (r *Reader) Ask() (a Ask, n int) {
	a.ID = r.ID()
	a.Bound, a.ActiveBytes, a.LoadScale = r.F64(), r.F64(), r.F64()
	a.ByRequests = r.U8()&1 != 0
	a.Tie = r.U64()
	return a, r.Count(offerBytes)
}

// Offer reads one candidate.
func (r *Reader) Offer() Offer {
	return Offer{Key: r.U64(), Cost: r.F64(), Slowness: r.F64(), Bypass: r.Amount(), Novel: r.Amount()}
}

// AppendMaxActive appends one candidate's number of slots, 0 for no limit. A Reserve frame may end with
// one for each of its candidates, in their order. Releases without slots send none, and skip them.
func AppendMaxActive(b []byte, maxActive int32) []byte { return appendAmount(b, int64(maxActive)) }

// MaxActive reads one candidate's number of slots, capped at the largest int32.
func (r *Reader) MaxActive() int32 { return int32(min(r.Amount(), math.MaxInt32)) }

// Refusal says why an owner booked nothing.
type Refusal byte

// The refusals.
const (
	// AboveBound means that the owner's best score exceeds the bound.
	AboveBound Refusal = iota
	// NotOwner: the node asked owns none of the candidates in its view.
	NotOwner
	// Released: the id was released before, or the ledger is full.
	Released
	// Full: no backend among the answer's figures has a free slot. It only answers a frame with limits.
	Full
)

// Answer is a Granted or a Refused frame without its figures.
type Answer struct {
	ID ledger.ID
	// Key is the chosen backend or, in a refusal, the cheapest one.
	Key   uint64
	Score float64
	// Refusal matters in a Refused frame.
	Refusal Refusal
}

// Figure is the load on one backend. In an answer it excludes the requester's own load; in a
// Subtotals frame it is the sender's.
type Figure struct {
	Key  uint64
	Load ledger.Load
}

// AppendAnswer appends a Granted or Refused frame's body up to its n figures.
func AppendAnswer(b []byte, a *Answer, n int) []byte {
	b = appendID(b, a.ID)
	b = appendU64(b, a.Key)
	b = appendF64(b, a.Score)
	b = append(b, byte(a.Refusal))
	return binary.AppendUvarint(b, uint64(n))
}

// Answer reads a Granted or Refused frame up to its figures, and how many follow.
func (r *Reader) Answer() (a Answer, n int) {
	a = Answer{ID: r.ID(), Key: r.U64(), Score: r.F64(), Refusal: Refusal(r.U8())}
	return a, r.Count(figureBytes)
}

const figureBytes = 8 + 1 + 1

// AppendFigure appends a figure; Subtotals frames consist of them too.
func AppendFigure(b []byte, f *Figure) []byte {
	b = appendU64(b, f.Key)
	b = appendAmount(b, f.Load.Novel)
	return appendAmount(b, f.Load.Active)
}

// Figure reads a figure.
func (r *Reader) Figure() Figure {
	return Figure{Key: r.U64(), Load: ledger.Load{Novel: r.Amount(), Active: r.Amount()}}
}
