package kvindex

import (
	"errors"
	"fmt"
	"math/bits"
	"sync"
	"sync/atomic"

	"kvca/state"
	"kvca/state/chain"
)

// Index says which source holds which block. It is safe for concurrent use.
type Index struct {
	key    chain.Key
	budget budget
	blocks *pool[uint64]
	known  *pool[knownBlock]

	shards    []shard
	shardBits uint

	view    atomic.Pointer[view]
	dropped atomic.Uint64
	stores  atomic.Uint64 // calls of Store and Put, which show what is newer than a lookup

	sweeper sweeper

	mu  sync.Mutex // guards what follows; a source's locks are taken before it
	ids sourceIDs
}

// Limits of a Config, and of the sources.
const (
	MinBytes = 1 << 20
	MaxBytes = 128 << 30

	// MaxSources bounds the sources, the retired ones that are not swept yet
	// included.
	MaxSources = 1<<16 - 1
	// MaxBlockSize bounds the tokens of a block; engines use up to 8,320.
	MaxBlockSize = 1 << 20
)

// Config configures an Index.
type Config struct {
	// Key is the cluster's hash key. All nodes need the same one: they exchange block keys. It is a
	// secret, as the block map's is.
	Key chain.Key
	// MaxBytes bounds the memory of entries, each a block at a source: 46 bytes for a block that
	// one source has, 26 where a hundred have it. At the bound new blocks are not taken, and the
	// source says that it is partial. If it is too small, engines seem to hold less than they do; a
	// large value costs only memory. Each source has a fixed overhead of about a kilobyte on top.
	MaxBytes int64
}

// Validate returns an error if MaxBytes is out of range.
func (c Config) Validate() error {
	if c.MaxBytes < MinBytes || c.MaxBytes > MaxBytes {
		return fmt.Errorf("KV index: MaxBytes is %d, want %d to %d", c.MaxBytes, int64(MinBytes), int64(MaxBytes))
	}
	return nil
}

// The number of shards grows with the memory limit, so that their partly filled chunks waste
// little.
const (
	maxShardBits  = 7
	bytesPerShard = 1 << 19
)

// New makes an empty index. Memory is taken as it is needed.
func New(c Config) (*Index, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	x := &Index{key: c.Key}
	x.budget.limit = c.MaxBytes
	x.blocks, x.known = newPool[uint64](&x.budget), newPool[knownBlock](&x.budget)
	for x.shardBits < maxShardBits && bytesPerShard<<(x.shardBits+1) <= c.MaxBytes {
		x.shardBits++
	}
	x.shards = make([]shard, 1<<x.shardBits)
	for i := range x.shards {
		x.shards[i].table = newTable(x.blocks)
	}
	x.view.Store(&view{})
	return x, nil
}

// shardOf returns the shard of a key, and the key's hash in it.
func (x *Index) shardOf(key uint64) (s *shard, hash uint64) {
	return &x.shards[key>>(64-x.shardBits)], x.rotateKey(key)
}

func (x *Index) rotateKey(key uint64) uint64 { return key<<x.shardBits | key>>(64-x.shardBits) }

func (x *Index) keyOf(hash uint64) uint64 { return hash>>x.shardBits | hash<<(64-x.shardBits) }

// HasLiveSource reports whether a live source of a backend exists.
func (x *Index) HasLiveSource(s state.BackendNumber) bool { return x.view.Load().hasLiveSource(s) }

// Stats is what an index has.
type Stats struct {
	Entries  int    // blocks at sources
	Blocks   int    // different blocks, the blocks of reset sources included until Tidy or events sweep them
	Bytes    int64  // memory of entries
	MaxBytes int64  // its bound
	Sources  int    // open ones
	Dropped  uint64 // blocks dropped at the memory bound
}

// Stats looks at every source and every shard.
func (x *Index) Stats() Stats {
	st := Stats{Bytes: x.budget.used.Load(), MaxBytes: x.budget.limit, Dropped: x.dropped.Load()}
	x.mu.Lock()
	for _, s := range x.ids.holders {
		if s != nil {
			st.Sources++
			st.Entries += int(s.counts.blocks.Load())
			st.Dropped += s.counts.dropped.Load()
		}
	}
	x.mu.Unlock()
	for i := range x.shards {
		s := &x.shards[i]
		s.mu.Lock()
		st.Blocks += s.blocks
		s.mu.Unlock()
	}
	return st
}

// counts are a source's figures.
type counts struct {
	blocks                                     atomic.Int64
	partial                                    atomic.Bool
	orphans, unknown, skipped, dropped, resets atomic.Uint64
}

// SourceStats counts a source's blocks, and the events that it could not use.
type SourceStats struct {
	Blocks    int    // blocks held
	BlockSize int    // tokens a block; 0: not learned yet
	Partial   bool   // since the last Reset, blocks were dropped
	Orphans   uint64 // blocks whose parent was not known
	Unknown   uint64 // removals of what was not held
	Skipped   uint64 // blocks that can't be indexed
	Dropped   uint64 // blocks dropped at the memory bound
	Resets    uint64
}

// Stats are the source's figures.
func (s *Source) Stats() SourceStats {
	c := &s.counts
	return SourceStats{
		Blocks: int(c.blocks.Load()), BlockSize: int(s.blockSize.Load()), Partial: c.partial.Load(),
		Orphans: c.orphans.Load(), Unknown: c.unknown.Load(), Skipped: c.skipped.Load(),
		Dropped: c.dropped.Load(), Resets: c.resets.Load(),
	}
}

// Filter chooses blocks; its zero value chooses all.
type Filter struct {
	Model   string // empty: of any
	Backend state.BackendNumber
	// ByBackend and ByTier enable filtering by Backend and Tier.
	ByBackend bool
	Tier      Tier
	ByTier    bool
}

// Block is a block with the holders that a filter chose.
type Block struct {
	Key       uint64
	BlockSize int
	// Sample are the block's first two tokens, where they are known; those that have more
	// than 21 bits come as 2,097,151.
	Sample  []uint32
	Holders []Holder
}

// Holder is one source that has a block, with a bit for each tier.
type Holder struct {
	Origin Origin
	Tiers  uint8
}

// listScan bounds the blocks that one List looks at, so that a filter that chooses few does not
// delay lookups.
const listScan = 1 << 14

// List appends at most limit blocks to dst, in the order of keys, and returns the next cursor. The
// cursor is 0 at the start and at the end. A page before the end may be short or empty. A block
// that exists throughout is listed exactly once. Like a lookup it sees live sources only.
func (x *Index) List(f Filter, cursor uint64, limit int, dst []Block) ([]Block, uint64) {
	if limit < 1 {
		return dst, cursor
	}
	x.mu.Lock()
	sources := make([]*Source, len(x.ids.holders))
	for n, s := range x.ids.holders {
		if s != nil && s.live {
			sources[n] = s
		}
	}
	x.mu.Unlock()
	next := x.scan(cursor, listScan, 1, func(s *shard, hash uint64) bool {
		if b, ok := s.block(hash, sources, &f); ok {
			b.Key = x.keyOf(hash)
			dst = append(dst, b)
			limit--
		}
		return limit > 0
	})
	return dst, next
}

// block reads a block, under the lock; false where no holder is chosen.
func (s *shard) block(hash uint64, all []*Source, f *Filter) (b Block, ok bool) {
	position, _ := s.table.find(hash)
	v := *s.table.val(position)
	b.add(headSource(v), headTiers(v), all, f)
	sample := unpackSample(sampleOf(v))
	for position++; s.table.hashAt(position) == hash; position++ {
		v := *s.table.val(position)
		for sources := v & groupSources; sources != 0; sources &= sources - 1 {
			b.add(member(groupOf(v), bits.TrailingZeros64(sources)), groupTiers(v), all, f)
		}
	}
	if len(b.Holders) == 0 {
		return b, false
	}
	if sample != [2]uint32{} {
		b.Sample = sample[:min(2, b.BlockSize)]
	}
	return b, true
}

func (b *Block) add(n sourceID, tiers uint8, sources []*Source, f *Filter) {
	if int(n) >= len(sources) || sources[n] == nil {
		return
	}
	o := &sources[n].origin
	if f.Model != "" && f.Model != o.Model || f.ByBackend && f.Backend != o.Backend ||
		f.ByTier && (f.Tier >= Tiers || tiers>>f.Tier&1 == 0) {
		return
	}
	b.BlockSize = int(sources[n].blockSize.Load())
	b.Holders = append(b.Holders, Holder{Origin: *o, Tiers: tiers})
}

// sourceIDs gives sources their numbers. One that is given back may still be in the
// entries: it is dead until the sweep has been through all of them.
type sourceIDs struct {
	holders []*Source                      // by number; nil: free or dead
	taken   [(MaxSources + 63) / 64]uint64 // dead ones included
	dead    []sourceID                     // not seen by the sweep yet
}

// errTooManySources is returned by Open when all source ids are in use.
var errTooManySources = errors.New("KV index: add event publisher: 65535 publishers are open already; close those of backends that are gone")

// assign gives s the lowest free number, so that groups are dense. Index.mu is held.
func (n *sourceIDs) assign(s *Source) (sourceID, bool) {
	for i, word := range n.taken {
		if word == 1<<64-1 {
			continue
		}
		free := i*64 + bits.TrailingZeros64(^word)
		if free >= MaxSources {
			break
		}
		n.taken[i] |= 1 << (free % 64)
		for len(n.holders) <= free {
			n.holders = append(n.holders, nil)
		}
		n.holders[free] = s
		return sourceID(free), true
	}
	return 0, false
}

// retire takes a number from its source: its entries become invisible.
func (n *sourceIDs) retire(old sourceID) {
	n.holders[old] = nil
	n.dead = append(n.dead, old)
}

// free makes numbers that are in no entry usable again.
func (n *sourceIDs) free(swept []sourceID) {
	for _, old := range swept {
		n.taken[old/64] &^= 1 << (old % 64)
	}
}

// assignID assigns s an id that no entry uses. If all are taken it sweeps first; ok is false if
// that frees none.
func (x *Index) assignID(s *Source) (n sourceID, ok bool) {
	x.mu.Lock()
	n, ok = x.ids.assign(s)
	x.mu.Unlock()
	for try := 0; !ok && try < 2; try++ {
		x.sweepAll()
		x.mu.Lock()
		n, ok = x.ids.assign(s)
		x.mu.Unlock()
	}
	return n, ok
}

// retire gives a number back.
func (x *Index) retire(n sourceID) {
	x.mu.Lock()
	x.ids.retire(n)
	x.sweeper.due.Add(1)
	x.mu.Unlock()
}

const (
	// sweepStep is how many positions a shard's lock is held for at most.
	sweepStep = 64
	// Each write sweeps this many positions for each block, and one sweepStep for each event.
	sweepPerBlock = 8
	// maxShrinkSteps bounds the shrink steps after each sweep step. It is enough for a shard to
	// reach its smallest size by the time the sweep leaves it.
	maxShrinkSteps = 16
	// sweepWhenFull is how many positions a writer that finds no memory sweeps.
	sweepWhenFull = 1 << 14
)

// sweeper takes dead sources out of the entries, shard by shard in the order of hashes. A number
// that was dead when a pass began is in no entry after it: a dead number is never written, and
// entries that move keep their order.
type sweeper struct {
	due atomic.Int32 // dead numbers

	mu    sync.Mutex // guards what follows; taken before a shard's
	dying []sourceID // what this pass takes out
	mask  []uint64   // by group: the dying
	shard int
	hash  uint64 // where it goes on in the shard
}

// sweep visits about the given number of positions if there is anything to sweep for, and no other
// sweep is running.
func (x *Index) sweep(positions int) {
	if x.sweeper.due.Load() == 0 || !x.sweeper.mu.TryLock() {
		return
	}
	defer x.sweeper.mu.Unlock()
	for positions > 0 && x.sweepOnce() {
		positions -= sweepStep
	}
}

// tidyPositions is how many positions one Tidy looks at: some tenths of a millisecond.
const tidyPositions = 1 << 16

// Tidy frees memory of sources that were reset or closed. Events do so too, but none may come. Call
// it about once a second.
func (x *Index) Tidy() { x.sweep(tidyPositions) }

// sweepAll goes on until nothing that is dead now is left.
func (x *Index) sweepAll() {
	x.sweeper.mu.Lock()
	defer x.sweeper.mu.Unlock()
	for passes := 0; passes < 2; {
		if !x.sweepOnce() {
			return
		}
		if len(x.sweeper.dying) == 0 {
			passes++
		}
	}
}

// sweepOnce sweeps one step. It returns false if there is no dead source.
func (x *Index) sweepOnce() bool {
	w := &x.sweeper
	if len(w.dying) == 0 && !x.beginPass() {
		return false
	}
	s := &x.shards[w.shard]
	next, more := s.sweep(w.hash, w.mask)
	for range maxShrinkSteps {
		if !s.shrinkStep() {
			break
		}
	}
	if w.hash = next; more {
		return true
	}
	w.hash = 0
	if w.shard++; w.shard == len(x.shards) {
		x.endPass()
	}
	return true
}

func (x *Index) beginPass() bool {
	w := &x.sweeper
	x.mu.Lock()
	w.dying, x.ids.dead = x.ids.dead, nil
	x.mu.Unlock()
	if len(w.dying) == 0 {
		return false
	}
	w.shard, w.hash = 0, 0
	w.mask = w.mask[:0]
	for _, n := range w.dying {
		w.mask = maskIn(w.mask, n)
	}
	return true
}

func maskIn(mask []uint64, n sourceID) []uint64 {
	for uint64(len(mask)) <= n.group() {
		mask = append(mask, 0)
	}
	mask[n.group()] |= n.bit()
	return mask
}

// purge takes a number out of the entries, now.
func (x *Index) purge(n sourceID) {
	mask := maskIn(nil, n)
	for i := range x.shards {
		for hash, more := uint64(0), true; more; {
			hash, more = x.shards[i].sweep(hash, mask)
		}
	}
}

func (x *Index) endPass() {
	w := &x.sweeper
	x.mu.Lock()
	x.ids.free(w.dying)
	w.due.Add(-int32(len(w.dying)))
	x.mu.Unlock()
	w.dying = nil
}

func (s *shard) shrinkStep() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.table.shrinkStep()
}

// sweep takes the sources of the mask out of up to sweepStep entries from a hash on, and returns
// where to go on.
func (s *shard) sweep(from uint64, mask []uint64) (next uint64, more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	position, ok := s.table.seek(from)
	for seen := 0; ok; {
		hash := s.table.hashAt(position)
		if hash == 0 {
			position, ok = s.table.seek(from)
			continue
		}
		if seen >= sweepStep {
			return hash, true
		}
		seen += s.clean(position, hash, mask)
		if s.table.hashAt(position) == hash {
			for position++; s.table.hashAt(position) == hash; position++ {
				seen++
			}
		}
		if from = hash + 1; from == 0 {
			break
		}
	}
	return 0, false
}

// clean takes the sources of the mask out of the block whose head is at position, and
// returns how many entries it looked at.
func (s *shard) clean(position, hash uint64, mask []uint64) (seen int) {
	for p := position + 1; s.table.hashAt(p) == hash; seen++ {
		v := s.table.val(p)
		if g := groupOf(*v); g < uint64(len(mask)) {
			if *v &^= mask[g]; *v&groupSources == 0 {
				s.table.remove(p)
				continue
			}
		}
		p++
	}
	n := headSource(*s.table.val(position))
	if g := n.group(); g < uint64(len(mask)) && mask[g]&n.bit() != 0 {
		s.removeHead(position, hash)
	}
	return seen + 1
}
