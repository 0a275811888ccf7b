package tokenizer

import (
	"fmt"
	"hash/maphash"
	"math/bits"
	"strings"
	"sync/atomic"
)

// bpe merges the bytes of a word into tokens. A word begins as one symbol for each byte, and
// neighbours are merged in the order of the model's list of merges. A merge's rank is its position
// in that list.
type bpe struct {
	bytes  [256]uint32 // the token of each byte, none where it has none
	merges pairs
	words  map[string]uint32 // words that are tokens regardless of the merges; may be nil
	whole  wholeWords
	seed   maphash.Seed
	recent [recentWords]atomic.Pointer[recentWord]
}

const (
	none = ^uint32(0)
	// recentWords and recentBytes bound the word cache: 32,768 words of up to 46 bytes.
	recentWords = 1 << 15
	recentBytes = 46
	// recentIDs is the most tokens of such a word, which then takes 128 bytes.
	recentIDs = 20
	// shortWord is the number of symbols up to which checking each pair is faster than a heap.
	shortWord = 48
)

// recentWord is one object without pointers, so a hit reads little memory, and the garbage
// collector need not look inside.
type recentWord struct {
	length, count uint8
	text          [recentBytes]byte
	ids           [recentIDs]uint32
}

// appendWords appends the tokens of up to wordBatch words, of which none is empty.
func (b *bpe) appendWords(dst []uint32, words []string) []uint32 {
	var ids [wordBatch]uint32
	b.whole.findAll(words, &ids)
	for i, word := range words {
		if ids[i] != none {
			dst = append(dst, ids[i])
		} else {
			dst = b.append(dst, word)
		}
	}
	return dst
}

// append appends the tokens of a word that is not among the whole ones.
func (b *bpe) append(dst []uint32, word string) []uint32 {
	if len(word) > recentBytes {
		return b.merge(dst, word)
	}
	entry := &b.recent[maphash.String(b.seed, word)%recentWords]
	if known := entry.Load(); known != nil && string(known.text[:known.length]) == word {
		return append(dst, known.ids[:known.count]...)
	}
	start := len(dst)
	dst = b.merge(dst, word)
	if ids := dst[start:]; len(ids) <= recentIDs {
		merged := &recentWord{length: uint8(len(word)), count: uint8(len(ids))}
		copy(merged.text[:], word)
		copy(merged.ids[:], ids)
		entry.Store(merged)
	}
	return dst
}

func (b *bpe) merge(dst []uint32, word string) []uint32 {
	if id, ok := b.words[word]; ok {
		return append(dst, id)
	}
	start := len(dst)
	for i := range len(word) {
		if id := b.bytes[word[i]]; id != none {
			dst = append(dst, id)
		}
	}
	symbols := dst[start:]
	if len(symbols) > shortWord {
		return dst[:start+b.mergeLong(symbols)]
	}
	return dst[:start+b.mergeShort(symbols)]
}

// mergeShort merges in place the pair of the lowest rank, or the leftmost of equal ones, until no
// pair can be merged. It returns the number of symbols that are left.
func (b *bpe) mergeShort(symbols []uint32) int {
	n := len(symbols)
	var ranks [shortWord]uint64 // rank << 32 | merged token, of the pair that begins at i
	for i := range n - 1 {
		ranks[i] = b.merges.get(symbols[i], symbols[i+1])
	}
	for n > 1 {
		best := 0
		for i := 1; i < n-1; i++ {
			if ranks[i] < ranks[best] {
				best = i
			}
		}
		if ranks[best] == noPair {
			break
		}
		symbols[best] = uint32(ranks[best])
		copy(symbols[best+1:n], symbols[best+2:n])
		copy(ranks[best:n-1], ranks[best+1:n-1])
		n--
		if best < n-1 {
			ranks[best] = b.merges.get(symbols[best], symbols[best+1])
		}
		if best > 0 {
			ranks[best-1] = b.merges.get(symbols[best-1], symbols[best])
		}
	}
	return n
}

// mergeLong does what mergeShort does, for words of any length: the symbols are a
// list linked by index, and a heap has the pairs that merge. A pair in the heap is
// stale once one of its symbols has changed.
func (b *bpe) mergeLong(symbols []uint32) int {
	w := longWord{bpe: b, symbols: symbols, next: make([]int32, len(symbols)), prev: make([]int32, len(symbols))}
	for i := range symbols {
		w.next[i], w.prev[i] = int32(i+1), int32(i-1)
	}
	w.next[len(symbols)-1] = -1
	for i := range len(symbols) - 1 {
		if v := b.merges.get(symbols[i], symbols[i+1]); v != noPair {
			w.heap = append(w.heap, candidate{v, int32(i)})
		}
	}
	for i := len(w.heap)/2 - 1; i >= 0; i-- {
		w.heap.down(i)
	}
	for len(w.heap) > 0 {
		w.apply(w.heap.pop())
	}
	n := 0
	for i := int32(0); i >= 0; i = w.next[i] {
		symbols[n] = symbols[i]
		n++
	}
	return n
}

type longWord struct {
	bpe        *bpe
	symbols    []uint32
	next, prev []int32 // -1 at the ends; prev is -2 where the symbol is gone
	heap       candidates
}

const gone = -2

// apply merges a candidate, if it still is one.
func (w *longWord) apply(c candidate) {
	i := c.at
	j := w.next[i]
	if w.prev[i] == gone || j < 0 || w.bpe.merges.get(w.symbols[i], w.symbols[j]) != c.value {
		return
	}
	w.symbols[i] = uint32(c.value)
	w.next[i] = w.next[j]
	w.prev[j] = gone
	if w.next[i] >= 0 {
		w.prev[w.next[i]] = i
		w.push(i, w.next[i])
	}
	if w.prev[i] >= 0 {
		w.push(w.prev[i], i)
	}
}

func (w *longWord) push(i, j int32) {
	if v := w.bpe.merges.get(w.symbols[i], w.symbols[j]); v != noPair {
		w.heap.push(candidate{v, i})
	}
}

// candidate is a pair that merges: at and the symbol after it.
type candidate struct {
	value uint64 // rank << 32 | token
	at    int32
}

// candidates is a heap: the lowest rank first, and the leftmost of equal ranks. The standard
// library's would allocate for each candidate.
type candidates []candidate

func (c candidates) less(i, j int) bool {
	return c[i].value < c[j].value || c[i].value == c[j].value && c[i].at < c[j].at
}

func (c *candidates) push(x candidate) {
	*c = append(*c, x)
	h := *c
	for i := len(h) - 1; i > 0; {
		parent := (i - 1) / 2
		if !h.less(i, parent) {
			return
		}
		h[i], h[parent] = h[parent], h[i]
		i = parent
	}
}

func (c *candidates) pop() candidate {
	h := *c
	first, last := h[0], len(h)-1
	h[0] = h[last]
	*c = h[:last]
	(*c).down(0)
	return first
}

func (c candidates) down(i int) {
	for {
		child := 2*i + 1
		if child >= len(c) {
			return
		}
		if child+1 < len(c) && c.less(child+1, child) {
			child++
		}
		if !c.less(child, i) {
			return
		}
		c[i], c[child] = c[child], c[i]
		i = child
	}
}

// pairs holds the merges. It maps two tokens to the rank of their merge and the token that it
// makes. It is an open hash table without deletions: a lookup, of which a long text takes millions,
// is one multiplication and mostly one cache line.
type pairs struct {
	entries []pair
	shift   uint
}

type pair struct {
	key   uint64 // the two tokens, plus one so that 0 is an empty slot
	value uint64 // rank << 32 | token
}

// noPair is the value of a pair that doesn't merge: a rank after all others.
const noPair = ^uint64(0)

// newPairs makes room for n pairs, at most half of the table.
func newPairs(n int) pairs {
	width := bits.Len(uint(max(2*n, 2)))
	return pairs{make([]pair, 1<<width), uint(64 - width)}
}

func pairKey(a, b uint32) uint64 { return (uint64(a)<<32 | uint64(b)) + 1 }

func (p *pairs) position(key uint64) int {
	i := int(key * 0x9e3779b97f4a7c15 >> p.shift)
	for p.entries[i].key != key && p.entries[i].key != 0 {
		i = (i + 1) & (len(p.entries) - 1)
	}
	return i
}

func (p *pairs) set(a, b, rank, id uint32) {
	key := pairKey(a, b)
	p.entries[p.position(key)] = pair{key, uint64(rank)<<32 | uint64(id)}
}

func (p *pairs) get(a, b uint32) uint64 {
	if s := p.entries[p.position(pairKey(a, b))]; s.key != 0 {
		return s.value
	}
	return noPair
}

// Byte-level vocabularies spell each byte as a printable character: itself where it
// is one in Latin-1, else one from U+0100 on.

// spelling is that character for each byte. byteOf is the byte of each character, plus one, so that
// 0 marks the other characters.
var spelling, byteOf = func() (spelling [256]rune, byteOf [2 * 256]uint16) {
	next := rune(0x100)
	for b := range spelling {
		r := rune(b)
		if printable := r >= '!' && r <= '~' || r >= 0xa1 && r <= 0xac || r >= 0xae; !printable {
			r = next
			next++
		}
		spelling[b] = r
		byteOf[r] = uint16(b) + 1
	}
	return spelling, byteOf
}()

// bytesOf decodes a vocabulary entry into bytes. It returns false if the entry is not byte-level
// encoded, which a special token need not be.
func bytesOf(name string) (string, bool) {
	var b strings.Builder
	b.Grow(len(name))
	for _, r := range name {
		if int(r) >= len(byteOf) || byteOf[r] == 0 {
			return "", false
		}
		b.WriteByte(byte(byteOf[r] - 1))
	}
	return b.String(), true
}

// newBPE builds the tables of a model.
func newBPE(vocab map[string]uint32, merges []merge) (*bpe, error) {
	b := &bpe{merges: newPairs(len(merges)), seed: maphash.MakeSeed()}
	for i := range b.bytes {
		b.bytes[i] = none
	}
	for v, r := range spelling {
		if id, ok := vocab[string(r)]; ok {
			b.bytes[v] = id
		} else if occursInUTF8(byte(v)) {
			return nil, fmt.Errorf("vocabulary without a token for byte 0x%02x: not BPE over bytes", v)
		}
	}
	for rank, m := range merges {
		left, okLeft := vocab[m[0]]
		right, okRight := vocab[m[1]]
		id, ok := vocab[m[0]+m[1]]
		if !okLeft || !okRight || !ok {
			return nil, fmt.Errorf("merge %d of %q and %q: one of them or the whole isn't in the vocabulary", rank, m[0], m[1])
		}
		b.merges.set(left, right, uint32(rank), id)
	}
	return b, nil
}

// occursInUTF8 reports whether valid UTF-8 can have the byte.
func occursInUTF8(b byte) bool { return b < 0xc0 || b >= 0xc2 && b < 0xf5 }
