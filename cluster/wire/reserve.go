package wire

import (
	"encoding/binary"
	"math"
	"time"

	"kvca/state/ledger"
)

// Ask is a Reserve frame without its candidates. The owner picks the candidate with the lowest
// score, which is its cost plus its load. The fields are the same as in ledger.Order: ActiveBytes
// is what one active request adds to a load, LoadScale multiplies the load, ByRequests measures it
// in requests instead of bytes, and Tie is a random number that decides among equals.
type Ask struct {
	ID ledger.ID
	// Bound is the score above which the owner is to refuse.
	Bound       float64
	ActiveBytes float64
	LoadScale   float64
	ByRequests  bool
	Tie         uint64
}

// Offer is one candidate of a Reserve frame. The fields are the same as in ledger.Candidate:
// Slowness multiplies the backend's load, Bypass counts the requests that its engine runs beyond
// the booked ones, and Novel is the bytes of the prompt that it would have to compute.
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

// AppendMaxActive appends one candidate's number of slots: the requests that it may have at once, 0
// for no limit. A Reserve frame may end with one for each of its candidates, in their order.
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
	// Full: no backend among the answer's figures has a free slot. It only answers a frame with
	// limits.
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

// MaxClaimKeys bounds the keys of a claim.
const MaxClaimKeys = 16

// AppendClaim appends a Claim frame: the sender's number for the call, and 1 to MaxClaimKeys keys.
func AppendClaim(b []byte, call uint64, keys []uint64) []byte {
	return appendHashes(appendU64(b, call), keys)
}

// Claim reads a Claim frame.
func (r *Reader) Claim() (call uint64, keys []uint64) {
	call = r.U64()
	keys = r.hashes(nil)
	if len(keys) == 0 || len(keys) > MaxClaimKeys {
		r.fail()
	}
	return call, keys
}

// ClaimResult is a home node's answer to a claim.
type ClaimResult struct {
	// Earlier counts the earlier claims that had each key. It is empty for the first claim.
	Earlier []uint32
	// Remaining is for how long the first claim still holds, in whole microseconds.
	Remaining time.Duration
}

// AppendClaimResult appends a Claimed frame.
func AppendClaimResult(b []byte, call uint64, c ClaimResult) []byte {
	b = appendAmount(appendU64(b, call), c.Remaining.Microseconds())
	b = binary.AppendUvarint(b, uint64(len(c.Earlier)))
	for _, n := range c.Earlier {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

// ClaimResult reads a Claimed frame.
func (r *Reader) ClaimResult() (call uint64, c ClaimResult) {
	call = r.U64()
	c.Remaining = time.Duration(min(r.Uvarint(), maxIdle)) * time.Microsecond
	for range r.bounded(MaxClaimKeys) {
		c.Earlier = append(c.Earlier, uint32(min(r.Uvarint(), math.MaxUint32)))
	}
	return call, c
}

// Op is a change in the state of a reservation.
type Op byte

// The changes. All may come twice, in any order, or for unknown ids.
const (
	OpPrefilled Op = 1 + iota
	OpReleased
	// OpHeld means that the sender holds the reservation, whether or not the owner granted it.
	OpHeld
)

// Hold is a live reservation on the backend of that key.
type Hold struct {
	ID        ledger.ID
	Key       uint64
	Novel     int64
	Prefilled bool
}

// holdBytes is the minimum encoded size of a hold.
const holdBytes = 16 + 8 + 1 + 1

// AppendChange appends one change; key and novel matter for OpHeld.
func AppendChange(b []byte, op Op, h *Hold) []byte {
	b = append(b, byte(op))
	if op == OpHeld {
		return AppendHold(b, h)
	}
	return appendID(b, h.ID)
}

// Change reads one change; a Changes frame is changes up to its end.
func (r *Reader) Change() (op Op, h Hold) {
	switch op = Op(r.U8()); op {
	case OpHeld:
		h = r.Hold()
	case OpPrefilled, OpReleased:
		h.ID = r.ID()
	default:
		r.fail()
	}
	return op, h
}

// AppendHold appends one hold.
func AppendHold(b []byte, h *Hold) []byte {
	b = appendID(b, h.ID)
	b = appendU64(b, h.Key)
	b = appendAmount(b, h.Novel)
	return append(b, flag(h.Prefilled, 1))
}

// Hold reads one hold.
func (r *Reader) Hold() Hold {
	return Hold{ID: r.ID(), Key: r.U64(), Novel: r.Amount(), Prefilled: r.U8() != 0}
}

// Parts of a held set, as flags of a HeldSet frame.
const (
	FirstPart = 1
	LastPart  = 2
)

// AppendHeldSet appends a HeldSet frame's body up to its n holds.
func AppendHeldSet(b []byte, flags byte, n int) []byte {
	return binary.AppendUvarint(append(b, flags), uint64(n))
}

// HeldSet reads the header of a HeldSet frame. It is followed by n holds, and then by the ids of
// reservations that still wait for their answer.
func (r *Reader) HeldSet() (flags byte, n int) { return r.U8(), r.Count(holdBytes) }

// AppendIDs appends a counted list of ids.
func AppendIDs(b []byte, ids []ledger.ID) []byte {
	b = binary.AppendUvarint(b, uint64(len(ids)))
	for _, id := range ids {
		b = appendID(b, id)
	}
	return b
}

// IDs reads a counted list of ids and appends them to dst.
func (r *Reader) IDs(dst []ledger.ID) []ledger.ID {
	for range r.Count(16) {
		dst = append(dst, r.ID())
	}
	return dst
}

// AppendSubtotals appends a Subtotals frame's body up to its n figures. A
// complete one says that the sender holds nothing on any other backend.
func AppendSubtotals(b []byte, complete bool, n int) []byte {
	return binary.AppendUvarint(append(b, flag(complete, 1)), uint64(n))
}

// Subtotals reads a Subtotals frame up to its figures, and how many follow.
func (r *Reader) Subtotals() (complete bool, n int) {
	return r.U8()&1 != 0, r.Count(figureBytes)
}

// AppendBatch appends the sender's part of one backend's batch. A Subtotals frame may end with one
// for each of its figures, in their order.
func AppendBatch(b []byte, batch ledger.Batch) []byte {
	return appendAmount(appendAmount(b, batch.Requests), batch.ContextBytes)
}

// Batch reads one batch of a Subtotals frame.
func (r *Reader) Batch() ledger.Batch {
	return ledger.Batch{Requests: r.Amount(), ContextBytes: r.Amount()}
}

// AppendMemory appends the sender's part of one backend's KV memory. A Subtotals frame may have one
// for each of its figures after the batches.
func AppendMemory(b []byte, m ledger.Memory) []byte {
	b = appendAmount(appendAmount(appendAmount(b, m.Prompts), m.Answers), m.ExtraSequences)
	b = binary.AppendUvarint(b, uint64(len(m.Prefixes.All())))
	for _, p := range m.Prefixes.All() {
		b = appendAmount(appendU64(b, p.Hash), p.Bytes)
	}
	return b
}

// Memory reads one memory of a Subtotals frame. It skips prefixes beyond ledger.MaxPrefixes.
func (r *Reader) Memory() ledger.Memory {
	const prefixBytes = 9 // at least
	m := ledger.Memory{Prompts: r.Amount(), Answers: r.Amount(), ExtraSequences: r.Amount()}
	n := r.Count(prefixBytes)
	if n == 0 {
		return m
	}
	prefixes := make(ledger.Prefixes, min(n, ledger.MaxPrefixes))
	for i := range n {
		p := ledger.Prefix{Hash: r.U64(), Bytes: r.Amount()}
		if i < len(prefixes) {
			prefixes[i] = p
		}
	}
	m.Prefixes = &prefixes
	return m
}

// AppendPrefills appends the fields of a memory that AppendMemory leaves out. A Subtotals frame may
// have them for each of its figures after the memories.
func AppendPrefills(b []byte, m ledger.Memory) []byte {
	b = appendAmount(appendAmount(b, m.PendingSequences), m.LateRequests)
	return appendWork(binary.AppendUvarint(b, m.PrefillingRanks), &m.Work)
}

// Prefills reads those fields into m.
func (r *Reader) Prefills(m *ledger.Memory) {
	m.PendingSequences = r.Amount()
	m.LateRequests = r.Amount()
	m.PrefillingRanks = r.Uvarint()
	m.Work = r.work()
}

// AppendModels appends ledger.Memory.Models. A Subtotals frame may have them for each of its
// figures after the prefills.
func AppendModels(b []byte, models *ledger.ModelLoads) []byte {
	b = binary.AppendUvarint(b, uint64(len(models.All())))
	for _, m := range models.All() {
		b = appendAmount(appendAmount(appendU64(b, m.Key), m.Requests), m.ExtraSequences)
	}
	return b
}

// Models reads what AppendModels has written. It skips models beyond ledger.MaxModels.
func (r *Reader) Models() *ledger.ModelLoads {
	const modelBytes = 10 // at least
	n := r.Count(modelBytes)
	if n == 0 {
		return nil
	}
	models := make(ledger.ModelLoads, min(n, ledger.MaxModels))
	for i := range n {
		m := ledger.ModelLoad{Key: r.U64(), Requests: r.Amount(), ExtraSequences: r.Amount()}
		if i < len(models) {
			models[i] = m
		}
	}
	return &models
}

// AppendWindows appends ledger.Memory.Windows. A Subtotals frame may have them for each of its
// figures after the models.
func AppendWindows(b []byte, w ledger.Windows) []byte {
	return appendAmount(appendAmount(b, w.Prompts), w.Answers)
}

// Windows reads what AppendWindows has written.
func (r *Reader) Windows() ledger.Windows {
	return ledger.Windows{Prompts: r.Amount(), Answers: r.Amount()}
}

// timesBit follows the flags of a work's priorities, which are their indexes. A part without its
// flag is zero.
const timesBit = 1 << ledger.Priorities

// appendWork appends what a backend does for each priority, and the totals that show how quickly it
// streams. One byte of flags comes first, and says which of those parts follow.
func appendWork(b []byte, w *ledger.Work) []byte {
	flagsAt := len(b)
	b = append(b, 0)
	for i, p := range w.ByPriority {
		if p == (ledger.PriorityWork{}) {
			continue
		}
		b[flagsAt] |= 1 << i
		for _, amount := range [...]int64{p.Sequences, p.Contexts, p.Prefill, p.Streams, p.Unstated, p.GatheredPercent} {
			b = appendAmount(b, amount)
		}
		b = appendDuration(appendDuration(b, p.Goal), p.Pause)
	}
	if w.Events == 0 {
		return b
	}
	b[flagsAt] |= timesBit
	return appendAmount(appendAmount(appendAmount(b, w.Events), w.Micros), w.LogSteps)
}

func (r *Reader) work() (w ledger.Work) {
	flags := r.U8()
	for i := range w.ByPriority {
		if flags&(1<<i) != 0 {
			w.ByPriority[i] = ledger.PriorityWork{
				Sequences: r.Amount(), Contexts: r.Amount(), Prefill: r.Amount(), Streams: r.Amount(), Unstated: r.Amount(),
				GatheredPercent: r.Amount(), Goal: r.longDuration(), Pause: r.longDuration(),
			}
		}
	}
	if flags&timesBit != 0 {
		w.Events = r.Amount()
		w.Micros = r.Amount()
		w.LogSteps = r.Amount()
	}
	return w
}
