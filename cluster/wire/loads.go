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

// AppendPrefills appends the fields of a memory that AppendMemory leaves out. A Subtotals frame may have them for each of its
// figures behind the memories. Releases up to 0.7.0 send none, and skip them.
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

// AppendModels appends ledger.Memory.Models. A Subtotals frame may have them for each of its figures behind the prefills. Releases
// up to 0.8.0 send none, and skip them.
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

// timesBit follows the flags of a work's priorities, which are their indexes. A part without its flag is zero.
const timesBit = 1 << ledger.Priorities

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

// AppendAge appends an element of an Ages frame. age is the idle time, in milliseconds plus one, of
// the location that the backend's mirror would evict next, or 0 if the mirror is not full.
func AppendAge(b []byte, key uint64, age uint64) []byte {
	return binary.AppendUvarint(appendU64(b, key), age)
}

// Age reads one element of an Ages frame.
func (r *Reader) Age() (key, age uint64) { return r.U64(), r.Uvarint() }
