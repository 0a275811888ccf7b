package feed

import (
	"cmp"
	"slices"
)

// batchOverheadBytes is what a batch costs beside its payload.
const batchOverheadBytes = 128

// pending are live batches that wait for a replay, by number, each once.
type pending struct {
	max   int // bytes
	batch []batch
	bytes int
	// lossy says that a batch was refused: after the replay there is more to ask for.
	lossy bool
}

// add keeps b unless it is a duplicate. At the bound it first drops the batches below floor, and
// refuses b if that is not enough.
func (p *pending) add(b batch, floor uint64) bool {
	cost := len(b.payload) + batchOverheadBytes
	if p.bytes+cost > p.max {
		p.dropBelow(floor)
	}
	if p.bytes+cost > p.max && len(p.batch) > 0 {
		p.lossy = true
		return false
	}
	i, found := slices.BinarySearchFunc(p.batch, b.seq, func(b batch, seq uint64) int {
		return cmp.Compare(b.seq, seq)
	})
	if !found {
		p.batch = slices.Insert(p.batch, i, b)
		p.bytes += cost
	}
	return true
}

func (p *pending) dropBelow(floor uint64) {
	for len(p.batch) > 0 && p.batch[0].seq < floor {
		p.pop()
	}
}

// first is the lowest; nil if there is none.
func (p *pending) first() *batch {
	if len(p.batch) == 0 {
		return nil
	}
	return &p.batch[0]
}

// end is the number after the highest; 0 if there is none.
func (p *pending) end() uint64 {
	if len(p.batch) == 0 {
		return 0
	}
	return p.batch[len(p.batch)-1].seq + 1
}

func (p *pending) pop() batch {
	b := p.batch[0]
	p.batch[0] = batch{}
	p.batch = p.batch[1:]
	p.bytes -= len(b.payload) + batchOverheadBytes
	return b
}

func (p *pending) clear() {
	p.batch, p.bytes, p.lossy = nil, 0, false
}
