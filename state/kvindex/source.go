package kvindex

import (
	"errors"
	"sync"
	"sync/atomic"

	"kvca/state"
	"kvca/state/enginehash"
)

// Source is one stream of events: a backend's, or one of its data-parallel ranks. Store, Remove,
// SetCheckpoint, Put, Reset, SetLive and Close are called by its feeder, one at a time; all else by
// any goroutine. Concurrent changes are safe too, but their order is undefined.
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

	mu     sync.Mutex
	closed bool
	keyed  bool // fed by Put
	id     sourceID
	// known has the blocks that the engine has reported, by its hash. extraRefs counts further
	// hashes with the same key and tier.
	known     table[knownBlock]
	extraRefs map[keyTier]uint32
}

// Origin identifies a source.
type Origin struct {
	Backend state.BackendNumber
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
	// ErrSpan: the tokens are not the tokens of the blocks that are named. The blocks are
	// known by name, so that their removal is no error, and not indexed.
	ErrSpan = errors.New("stored blocks have a token count that does not match their number and size")
	// ErrBlockSize: the blocks are not of the source's size, or their size is invalid. They are
	// known by name, and not indexed.
	ErrBlockSize = errors.New("stored blocks differ from the event publisher's block size")
	// ErrFull: the index is at its bound of memory. What there was no room for is
	// not taken.
	ErrFull = errors.New("stored blocks don't fit: the KV index is at its memory limit; raise it")
	// ErrClosed: the source was closed before.
	ErrClosed = errors.New("stored blocks come from an event publisher that is closed")
)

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
	faults.Want(o.Backend < state.MaxBackends, "add event publisher: slot %d, want less than %d", o.Backend, state.MaxBackends)
	faults.Want(o.Rank >= 0 && o.Rank <= 1<<30, "add event publisher: rank %d, want 0 to %d", o.Rank, 1<<30)
	if o.Named != nil && (o.BlockSize < 1 || o.BlockSize > MaxBlockSize) {
		faults.Add("add event publisher: block size %d, want 1 to %d where the engine's own hashes are matched", o.BlockSize, MaxBlockSize)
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

// Stored says that a source holds blocks now: a run of them, each the child of the one before. It
// is the engine-independent form of a store event; its slices belong to the caller and are read
// during the call only.
type Stored struct {
	// Hashes are the engine's own names of the blocks, which mean nothing outside
	// their source.
	Hashes []uint64
	// Parent is the engine's name of the block before the first; without one the
	// run begins at the prompt's first token.
	Parent    uint64
	HasParent bool
	// Tokens are the ids of the blocks, len(Hashes) * BlockSize of them; none
	// where the event does not say (an offloading connector's, or an engine's that
	// is configured so).
	Tokens []uint32
	// BlockSize is how many tokens a block has; 0 where the event does not say.
	BlockSize int
	Tier      Tier
	// LoRA is the adapter's name, empty for the base model.
	LoRA string
	// Salt is the cache salt of a run that begins at the first token; the salt of any
	// other run is its parent's.
	Salt string
	// Extras has one digest a block of what else its identity depends on (media,
	// prompt embeddings; see MixExtra), 0 for nothing; nil for none at all.
	Extras []uint64
}

// MixExtra adds a media item to a block's digest: its identifier, and where it
// begins in tokens from the block's first, negative if before. The digest of a
// block that overlaps several is mixed in their order, from 0. It is never 0 after.
func MixExtra(digest uint64, id string, offset int64) uint64 {
	h := digest ^ 0x9e3779b97f4a7c15
	for i := range len(id) {
		h = (h ^ uint64(id[i])) * 0x100000001b3
		h ^= h >> 29
	}
	h = (h ^ uint64(offset)) * 0xbf58476d1ce4e5b9
	h ^= h >> 32
	return h | 1
}

// Prompt is a request as an engine sees it: what lookups ask for.
type Prompt struct {
	Tokens []uint32
	LoRA   string
	Salt   string
	// Media are the items among the tokens, in order.
	Media []enginehash.Media
}

// Held is one block at one source as it travels between nodes: the key is the same
// on all nodes of a cluster.
type Held struct {
	Key uint64
	// Tiers has the bit 1<<t for each tier t that holds it; 0 means gone.
	Tiers uint8
	// Sample are the block's first two tokens, for the admin API.
	Sample [2]uint32
	// HitEnd says whether a hit can end with the block. Once one block of a source reports either
	// value, EndsAnywhere counts as NoCheckpoint.
	HitEnd HitEnd
}

// pagePiece is how many entries are looked at for each hold of a lock.
const pagePiece = 256

// Page appends what the source holds to dst, at most limit keys at a time. The cursor is 0 at the
// start and at the end. A concurrent change may be missed, but the watcher reports it. To send
// pages and changes in their true order, hold one lock around Page and its sending, and around the
// watcher's sending. A key may come twice.
func (s *Source) Page(cursor uint64, limit int, dst []Held) ([]Held, uint64) {
	for limit > 0 {
		before := len(dst)
		dst, cursor = s.pagePiece(cursor, min(limit, pagePiece), dst)
		if cursor == 0 {
			return dst, 0
		}
		limit -= len(dst) - before
	}
	return dst, cursor
}

func (s *Source) pagePiece(cursor uint64, limit int, dst []Held) ([]Held, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return dst, 0
	}
	if s.keyed {
		return s.pageKeyed(cursor, limit, dst)
	}
	position, ok := s.known.seek(cursor)
	for range limit {
		if ok && s.known.hashAt(position) == 0 {
			position, ok = s.known.seek(cursor)
		}
		if !ok {
			return dst, 0
		}
		dst = s.pageOne(s.known.val(position).key(), dst)
		if cursor = s.known.hashAt(position) + 1; cursor == 0 {
			return dst, 0
		}
		position++
	}
	return dst, cursor
}

func (s *Source) pageOne(key uint64, dst []Held) []Held {
	if key == 0 {
		return dst
	}
	shard, hash := s.x.shardOf(key)
	shard.mu.Lock()
	tiers, sample := shard.tiers(hash, s.id)
	shard.mu.Unlock()
	if tiers == 0 {
		return dst
	}
	return append(dst, Held{Key: key, Tiers: tiers, Sample: unpackSample(sample), HitEnd: s.checkpoints.hitEnd(key)})
}

// pageKeyed scans all blocks for the blocks of one source, since a source filled by Put has no
// table of its own.
func (s *Source) pageKeyed(cursor uint64, limit int, dst []Held) ([]Held, uint64) {
	next := s.x.scan(cursor, pagePiece, sweepStep, func(in *shard, hash uint64) bool {
		if tiers, sample := in.tiers(hash, s.id); tiers != 0 {
			key := s.x.keyOf(hash)
			dst = append(dst, Held{Key: key, Tiers: tiers, Sample: unpackSample(sample), HitEnd: s.checkpoints.hitEnd(key)})
			limit--
		}
		return limit > 0
	})
	return dst, next
}

// scan calls f under the shard's lock for up to blocks blocks, in key order from cursor, until f
// returns false. It releases the lock every hold blocks. It returns the next cursor, 0 at the end.
func (x *Index) scan(cursor uint64, blocks, hold int, f func(s *shard, hash uint64) bool) (next uint64) {
	shift := 64 - x.shardBits
	for at := cursor >> shift; at < uint64(len(x.shards)); at++ {
		for cursor>>shift == at {
			last, seen, more := x.shards[at].scan(x.rotateKey(cursor), min(blocks, hold), f)
			if seen == 0 {
				break
			}
			if cursor = x.keyOf(last) + 1; cursor == 0 {
				return 0
			}
			if blocks -= seen; blocks <= 0 || !more {
				return cursor
			}
		}
		cursor = (at + 1) << shift
	}
	return 0
}

// scan calls f for up to blocks blocks, starting at a hash, and returns the last hash visited. more
// is false if f returned false.
func (s *shard) scan(from uint64, blocks int, f func(s *shard, hash uint64) bool) (last uint64, seen int, more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	position, ok := s.table.seek(from)
	for ok && seen < blocks {
		last = s.table.hashAt(position)
		seen++
		if !f(s, last) {
			return last, seen, false
		}
		for position++; s.table.hashAt(position) == last; position++ {
		}
		if s.table.hashAt(position) == 0 {
			position, ok = s.table.seek(last + 1)
		}
		if last == 1<<64-1 {
			break
		}
	}
	return last, seen, true
}

// spot is where in a table the search for a hash begins.
type spot[V any] struct {
	chunk    *chunk[V]
	position uint64
}

func (t *table[V]) spot(hash uint64) spot[V] {
	home := t.home(hash)
	return spot[V]{t.chunks[home>>chunkBits], home}
}

// touch loads the cache lines that searches from these spots will probably need. The processor
// overlaps the misses only in a short loop without branches, so callers first compute all spots,
// then call this, then search. They must store the meaningless result, or the compiler removes the
// loads.
func touch[V any](spots []spot[V]) (sum uint64) {
	for i := range spots {
		c, first := spots[i].chunk, spots[i].position&chunkMask
		last := min(first+near-1, chunkMask)
		sum += c.at(first).hash() + c.at((first+last)/2).hash() + c.at(last).hash()
	}
	return sum
}

// prefetcher holds what is computed for the next few blocks of an event before they are stored.
// Source.feed guards it.
type prefetcher struct {
	known   [batch]spot[knownBlock]
	keys    [batch]uint64 // of those blocks that have one, in order
	next    [batch]step
	touched uint64
}

// step is a block's precomputed key (0 if none) and the parent key that it was computed from.
type step struct{ last, key uint64 }

// prefetch loads the memory for up to one batch of an event's blocks, which would otherwise take
// five cache misses each. It also precomputes their keys. r is the store event, or nil, and from is
// the index in it of the first of hashes. Only its kinds chained and byEngineHash give new blocks a
// key. keyer.last is the key of the block before.
func (s *Source) prefetch(hashes []uint64, r *run, from int) {
	a := &s.prefetcher
	if a.next[0] = (step{}); len(hashes) == 1 {
		return // a single block has no misses to overlap
	}
	for i, hash := range hashes {
		a.known[i] = s.known.spot(s.x.mix(hash))
	}
	a.touched += touch(a.known[:len(hashes)])
	keys, chain := a.keys[:0], s.keyer.last
	for i, hash := range hashes {
		a.next[i] = step{}
		position, ok := s.known.findFrom(a.known[i].position, s.x.mix(hash))
		switch {
		case ok:
			s.keyer.last = s.known.val(position).key()
		case r == nil || r.kind != chained && r.kind != byEngineHash:
			continue
		default:
			last := s.keyer.last
			a.next[i] = step{last, s.keyOf(r, from+i)}
			s.keyer.last = a.next[i].key
		}
		if s.keyer.last != 0 {
			keys = append(keys, s.keyer.last)
		}
	}
	s.keyer.last = chain
	a.touched += s.x.prefetchBlocks(keys)
}

// prefetchKeys is prefetch for keys from a peer.
func (s *Source) prefetchKeys(h []Held) {
	a := &s.prefetcher
	for i := range h {
		a.keys[i] = nonZero(h[i].Key)
	}
	a.touched += s.x.prefetchBlocks(a.keys[:len(h)])
}

// prefetchBlocks loads the table entries of up to one batch of keys.
func (x *Index) prefetchBlocks(keys []uint64) uint64 {
	var spots [batch]spot[uint64]
	locked := x.shardsOf(keys)
	x.lock(&locked)
	defer x.unlock(&locked)
	return touch(x.spots(keys, &spots))
}

// spots is where the searches for some keys begin. The locks of their shards are held.
func (x *Index) spots(keys []uint64, spots *[batch]spot[uint64]) []spot[uint64] {
	for i, key := range keys {
		spots[i] = x.shards[key>>(64-x.shardBits)].table.spot(x.rotateKey(key))
	}
	return spots[:len(keys)]
}
