package wire

import (
	"encoding/binary"

	"kvca/state/ledger"
)

// AppendSubtotals appends a Subtotals frame's body up to its n figures. A
// complete one says that the sender holds nothing on any other backend.
func AppendSubtotals(b []byte, complete bool, n int) []byte {
	return binary.AppendUvarint(append(b, flag(complete, 1)), uint64(n))
}

// Subtotals reads a Subtotals frame up to its figures, and how many follow.
func (r *Reader) Subtotals() (complete bool, n int) {
	return r.U8()&1 != 0, r.Count(figureBytes)
}

// AppendBatch appends the sender's part of one backend's batch. A Subtotals frame may end with one for
// each of its figures, in their order. Releases up to 0.3.0 send none, and skip them.
func AppendBatch(b []byte, batch ledger.Batch) []byte {
	return appendAmount(appendAmount(b, batch.Requests), batch.ContextBytes)
}

// Batch reads one batch of a Subtotals frame.
func (r *Reader) Batch() ledger.Batch {
	return ledger.Batch{Requests: r.Amount(), ContextBytes: r.Amount()}
}

// AppendMemory appends the sender's part of one backend's KV memory. A Subtotals frame may have one for each of
// its figures behind the batches. Releases up to 0.6.0 send none, and skip them.
func AppendMemory(b []byte, m ledger.Memory) []byte {
	return appendAmount(appendAmount(appendAmount(b, m.Prompts), m.Answers), m.ExtraSequences)
}

// Memory reads one memory of a Subtotals frame.
func (r *Reader) Memory() ledger.Memory {
	return ledger.Memory{Prompts: r.Amount(), Answers: r.Amount(), ExtraSequences: r.Amount()}
}

// AppendAge appends an element of an Ages frame. age is the idle time, in milliseconds plus one, of
// the location that the backend's mirror would evict next, or 0 if the mirror is not full.
func AppendAge(b []byte, key uint64, age uint64) []byte {
	return binary.AppendUvarint(appendU64(b, key), age)
}

// Age reads one element of an Ages frame.
func (r *Reader) Age() (key, age uint64) { return r.U64(), r.Uvarint() }
