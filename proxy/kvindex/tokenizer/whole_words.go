package tokenizer

import (
	"math/bits"
)

// wholeWords has the short words that merge into a single token, which most words of a text do. It
// is an open hash table with the words in its slots, so a lookup mostly reads one cache line. It is
// filled from the vocabulary, and never changes.
type wholeWords struct {
	slots []wholeWord
	shift uint
}

// wholeWord is a word of up to maxWholeWord bytes, and its token. An empty slot has no length.
type wholeWord struct {
	head uint64 // the first eight bytes
	tail uint32 // the others, and the length in the highest byte
	id   uint32
}

const maxWholeWord = 11

// newWholeWords leaves a quarter of the slots empty, or more.
func newWholeWords(b *bpe, vocab map[string]uint32) wholeWords {
	names := namesByID(vocab)
	width := bits.Len(uint(len(names) + len(names)/3 + 1))
	t := wholeWords{make([]wholeWord, 1<<width), uint(64 - width)}
	var ids []uint32
	for _, name := range names {
		word, ok := bytesOf(name)
		if !ok || word == "" || len(word) > maxWholeWord {
			continue
		}
		if ids = b.merge(ids[:0], word); len(ids) == 1 {
			head, tail := packWord(word)
			*t.slot(head, tail) = wholeWord{head, tail, ids[0]}
		}
	}
	return t
}

// namesByID puts the frequent tokens first, which thus get the slots that their hashes select. An
// id without a token has "", and ids beyond the vocabulary's size are left out.
func namesByID(vocab map[string]uint32) []string {
	names := make([]string, len(vocab))
	for name, id := range vocab {
		if int64(id) < int64(len(names)) {
			names[id] = name
		}
	}
	return names
}

// wordBatch is how many words are looked up together. The CPU then waits for their slots at once,
// and not for one after another.
const wordBatch = 32

// findAll sets the token of each word, or none. No word may be empty.
func (t *wholeWords) findAll(words []string, ids *[wordBatch]uint32) {
	var wanted, first [wordBatch]wholeWord
	var places [wordBatch]int
	for i, word := range words {
		// A longer word may find another word's slot, which is ignored below.
		wanted[i].head, wanted[i].tail = packWord(word)
		places[i] = t.place(wanted[i].head, wanted[i].tail)
	}
	for i := range words {
		first[i] = t.slots[places[i]]
	}
	for i, word := range words {
		w, s := &wanted[i], &first[i]
		if s.tail != 0 && (s.head != w.head || s.tail != w.tail) {
			s = t.slot(w.head, w.tail)
		}
		ids[i] = s.id
		if s.tail == 0 || len(word) > maxWholeWord {
			ids[i] = none
		}
	}
}

// place returns where the search for a word begins.
func (t *wholeWords) place(head uint64, tail uint32) int {
	high, low := bits.Mul64(head^0xa0761d6478bd642f, uint64(tail)^0x9e3779b97f4a7c15)
	return int((high ^ low) >> t.shift)
}

// slot returns the slot that has the word, or else the empty one that would take it.
func (t *wholeWords) slot(head uint64, tail uint32) *wholeWord {
	for i := t.place(head, tail); ; i = (i + 1) & (len(t.slots) - 1) {
		if s := &t.slots[i]; s.head == head && s.tail == tail || s.tail == 0 {
			return s
		}
	}
}

// packWord reads a word in parts that may overlap, since a loop over its bytes would end where the
// CPU can't predict it.
func packWord(w string) (head uint64, tail uint32) {
	n := len(w)
	if n < 4 {
		return uint64(w[0]) | uint64(w[n/2])<<8 | uint64(w[n-1])<<16, uint32(n) << 24
	}
	return uint64(fourBytes(w)) | uint64(fourBytes(w[min(4, n-4):]))<<32, fourBytes(w[n-4:])>>8 | uint32(n)<<24
}

func fourBytes(s string) uint32 {
	_ = s[3] // one bounds check, and one load
	return uint32(s[0]) | uint32(s[1])<<8 | uint32(s[2])<<16 | uint32(s[3])<<24
}
