package kvindex

import (
	"errors"
	"sync"
	"sync/atomic"

	"kvca/state"
	"kvca/state/enginehash"
)

// Origin identifies a source.
type Origin struct {
	Slot state.Slot
	// Rank is the data-parallel rank within the backend.
	Rank int
	// Model is shown by the admin API.
	Model string
	// Named computes the engine's own hashes, for an engine whose events carry no
	// tokens; nil matches on tokens.
	Named *enginehash.Chain
	// BlockSize is the engine's where Named is set. Else it is learned from the
	// first event.
	BlockSize int
}

// Errors of Store, for an event that was not fully indexed.
var (
	// ErrOrphan: the parent is not known, so the blocks' keys can't be computed. Nothing is taken.
	ErrOrphan = errors.New("stored blocks have a parent that was never stored or can't be indexed")
	// ErrSpan: the tokens are not those of the blocks that are named. The blocks are
	// known by name, so that their removal is no error, and not indexed.
	ErrSpan = errors.New("stored blocks have more or fewer tokens than their number and size say")
	// ErrBlockSize: the blocks are not of the source's size, or their size is invalid. They are
	// known by name, and not indexed.
	ErrBlockSize = errors.New("stored blocks are of another size than the source's")
	// ErrFull: the index is at its bound of memory. What there was no room for is
	// not taken.
	ErrFull = errors.New("stored blocks don't fit: the KV index is at its memory limit; raise it")
	// ErrClosed: the source was closed before.
	ErrClosed = errors.New("stored blocks of a source that is closed")
)

// Source is one stream of events: a backend's, or one of its data-parallel ranks. Store, Remove,
// SetCheckpoint, Put, Reset, SetLive and Close are called by its feeder, one at a time; all else by any
// goroutine. Concurrent changes are safe too, but their order is undefined.
type Source struct {
	x           *Index
	origin      Origin
	fingerprint uint64 // of origin.Named
	live        bool   // guarded by Index.mu

	blockSize atomic.Int64 // 0: not learned yet
	counts    counts
	// lastStore is Index.stores as of the source's latest Store or Put.
	lastStore   atomic.Uint64
	checkpoints checkpoints

	// feed is held by whatever changes the source, the watcher's call included. mu
	// guards what Page reads; it is never held while the watcher is called.
	feed       sync.Mutex
	watch      func(blockSize int, changes []Held, reset bool)
	changes    []Held
	keyer      keyer
	prefetcher prefetcher

	mu        sync.Mutex
	closed    bool
	keyed     bool // fed by Put
	id        sourceID
	known     table[knownBlock]
	extraRefs map[keyTier]uint32
}

// knownBlock is a block that the source has named: the key, 0 for one that can't be
// indexed, and how many copies there are in each tier. The hash of its entry is
// the engine's, mixed.
type knownBlock struct {
	low, high uint32 // key
	copies    refcounts
}

func (k *knownBlock) key() uint64 { return uint64(k.low) | uint64(k.high)<<32 }

func (k *knownBlock) setKey(key uint64) { k.low, k.high = uint32(key), uint32(key>>32) }

// keyTier is a key in a tier. More than one name of the engine's may stand for it,
// where its hashes depend on something that its events don't show; such a key is
// held until all of them are gone.
type keyTier struct {
	key  uint64
	tier Tier
}

// keyTierBytes is what an entry of Source.extraRefs costs.
const keyTierBytes = 64

// Open makes a source. Lookups see it from SetLive on.
func (x *Index) Open(o Origin) (*Source, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	s := &Source{x: x, origin: o, fingerprint: fingerprintOf(o.Named), known: newTable(x.known)}
	s.keyer.key = x.key
	s.blockSize.Store(s.firstBlockSize())
	n, ok := x.assignID(s)
	if !ok {
		return nil, errTooManySources
	}
	s.id = n
	return s, nil
}

func (o *Origin) check() error {
	var faults state.Faults
	faults.Want(o.Slot < state.MaxSlots, "open source: slot %d, want less than %d", o.Slot, state.MaxSlots)
	faults.Want(o.Rank >= 0 && o.Rank <= 1<<30, "open source: rank %d, want 0 to %d", o.Rank, 1<<30)
	if o.Named != nil && (o.BlockSize < 1 || o.BlockSize > MaxBlockSize) {
		faults.Add("open source: block size %d, want 1 to %d where the engine's own hashes are matched", o.BlockSize, MaxBlockSize)
	}
	return errors.Join(faults...)
}

// firstBlockSize is what is known of the block size before any event.
func (s *Source) firstBlockSize() int64 {
	if s.origin.Named == nil {
		return 0
	}
	return int64(s.origin.BlockSize)
}

// Watch registers w, which gets the net changes of each Store, Remove, Put, Reset and Forget that
// has any. It runs on the caller's goroutine, one call at a time, and the changes are valid only
// during the call. reset means that the source is now empty. w may call Page but must not change
// the source. Call Watch before the first event.
func (s *Source) Watch(w func(blockSize int, changes []Held, reset bool)) {
	s.feed.Lock()
	defer s.feed.Unlock()
	s.watch = w
}

// notifyWatcher is called with feed held and mu not.
func (s *Source) notifyWatcher() {
	if s.watch != nil && len(s.changes) > 0 {
		s.watch(int(s.blockSize.Load()), s.changes, false)
	}
	if cap(s.changes) > maxScratch {
		s.changes = nil
	}
	s.changes = s.changes[:0]
}

// maxScratch is how many changes a source keeps room for.
const maxScratch = 1 << 12

// SetLive lets lookups see the source, or no longer. It keeps what it holds.
func (s *Source) SetLive(live bool) {
	s.feed.Lock()
	defer s.feed.Unlock()
	s.setLive(live && !s.closed)
}

func (s *Source) setLive(live bool) {
	s.x.mu.Lock()
	changed := s.live != live
	s.live = live
	s.x.mu.Unlock()
	if changed {
		s.x.publishView()
	}
}

// Reset empties the source in constant time. Its entries become invisible and are swept later.
func (s *Source) Reset() {
	s.feed.Lock()
	defer s.feed.Unlock()
	if s.closed {
		return
	}
	s.dropAll()
	s.counts.resets.Add(1)
	if s.watch != nil {
		s.watch(int(s.blockSize.Load()), nil, true)
	}
}

// dropAll empties the source by giving it a new id and leaving the old one to the sweep. Only if
// all 65,535 ids are taken does it remove the entries right away.
func (s *Source) dropAll() {
	s.mu.Lock()
	if old := s.id; s.counts.blocks.Load() > 0 {
		if n, ok := s.x.assignID(s); ok {
			s.id = n
			s.x.retire(old)
		} else {
			s.x.purge(old)
		}
	}
	s.empty()
	s.mu.Unlock()
	s.x.publishView()
}

// empty clears the source's own state, but not its entries in the shards. mu is held.
func (s *Source) empty() {
	s.known.discard()
	s.x.budget.give(int64(len(s.extraRefs)) * keyTierBytes)
	s.extraRefs = nil
	s.checkpoints.reset(&s.x.budget)
	s.keyed = false
	s.counts.blocks.Store(0)
	s.counts.partial.Store(false)
	s.blockSize.Store(s.firstBlockSize())
}

// Close ends the source: it holds nothing, and nothing can be stored any more.
func (s *Source) Close() {
	s.feed.Lock()
	defer s.feed.Unlock()
	if s.closed {
		return
	}
	s.mu.Lock()
	s.closed = true
	s.x.dropped.Add(s.counts.dropped.Load())
	s.x.retire(s.id)
	s.empty()
	s.mu.Unlock()
	s.x.mu.Lock()
	s.live = false
	s.x.mu.Unlock()
	s.x.publishView()
}

// mix makes an engine's hash uniform, and never 0. Engines' hashes may be small
// numbers.
func (x *Index) mix(hash uint64) uint64 {
	h := hash ^ x.key.K1
	h = (h ^ h>>32) * 0xd6e8feb86659fd93
	h = (h ^ h>>32) * 0xd6e8feb86659fd93
	return nonZero(h ^ h>>32)
}
