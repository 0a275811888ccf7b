package kvevent

import (
	"errors"
	"fmt"
	"slices"
)

// Decoder reads batches. The zero value is ready; it serves one goroutine.
type Decoder struct {
	batch Batch
	names names

	// Backing storage for the batch's events. When a slice grows, earlier events keep pointing into
	// its old array.
	hashes []uint64
	tokens []uint32
	extras []uint64
	counts []int

	event  event
	number int // of the event that is being read, from 0
}

// minEventBytes is the size in bytes of the smallest event, an empty removal.
const minEventBytes = 15

// offsets are where an event's part of the decoder's slices begins.
type offsets struct{ hashes, tokens, extras, counts int }

// Decode reads one payload. The batch is valid until the next call. An error means
// that there is no batch, and so no event can be read.
func (d *Decoder) Decode(payload []byte) (*Batch, error) {
	d.reset()
	if len(payload) > MaxBatch {
		return nil, fmt.Errorf("decode event batch: %d bytes, want %d at most", len(payload), MaxBatch)
	}
	n, b, ok := arrayHead(payload)
	if !ok || n < 2 {
		return nil, errors.New("decode event batch: want an array [time, events, rank]; the publisher may not be an engine")
	}
	if d.batch.Time, b, ok = seconds(b); !ok {
		return nil, errors.New("decode event batch: the first element is not a time")
	}
	events, b, ok := arrayHead(b)
	if !ok {
		return nil, errors.New("decode event batch: the second element is not an array of events, or the message was cut")
	}
	if b, ok = d.events(b, events); ok && n > 2 {
		d.rank(b)
	}
	return &d.batch, nil
}

func (d *Decoder) reset() {
	last := d.batch.Events
	clear(last) // of references to strings and to memory that was left behind
	d.batch = Batch{Events: reuse(last)}
	d.hashes, d.tokens = reuse(d.hashes), reuse(d.tokens)
	d.extras, d.counts = reuse(d.extras), reuse(d.counts)
}

// events reads n events; false if the end of one could not be found.
func (d *Decoder) events(b []byte, n int) (rest []byte, ok bool) {
	d.batch.Events = slices.Grow(d.batch.Events, min(n, MaxEvents, len(b)/minEventBytes))
	for d.number = 0; d.number < n; d.number++ {
		if d.number == MaxEvents {
			d.countDamaged(n-d.number, "exceeds the limit on events in a batch")
			return b, false
		}
		if b, ok = d.decodeEvent(b); !ok {
			d.countDamaged(n-d.number, "has no end: the message was cut, or is not MessagePack")
			return b, false
		}
	}
	return b, true
}

// decodeEvent reads one event and adds it to the batch. A broken event may leave unused entries in
// the slices.
func (d *Decoder) decodeEvent(b []byte) (rest []byte, ok bool) {
	before := offsets{len(d.hashes), len(d.tokens), len(d.extras), len(d.counts)}
	d.event = event{group: -1}
	rest, ok = d.read(b)
	if !ok {
		return b, false
	}
	outcome := d.event.outcome()
	if outcome == whole && !d.add(before) {
		outcome = broken
	}
	switch outcome {
	case broken:
		d.countDamaged(1, d.event.problem())
	case unknown:
		d.batch.Skipped++
	}
	return rest, true
}

func (d *Decoder) countDamaged(events int, problem string) {
	if d.batch.Damaged == 0 {
		d.batch.Problem = fmt.Sprintf("event %d of the batch %s", d.number, problem)
	}
	d.batch.Damaged += events
}

// rank reads the batch's third element. An invalid value is ignored.
func (d *Decoder) rank(b []byte) {
	if rank, _, ok := count(b, -1); ok && rank >= 0 {
		d.batch.Rank, d.batch.HasRank = rank, true
	}
}
