package session

import (
	"encoding/binary"
	"sort"
)

const (
	// MaxLandmarks bounds the landmarks of a prompt. The last one stands at 15 MiB of CBR.
	MaxLandmarks = 96
	// LandmarkBytes is the size of one landmark in Landmarks.
	LandmarkBytes = 4
)

// Landmarks name the prefixes of a prompt at fixed lengths: eight for each doubling, from 4 KiB of CBR on. Two
// prompts share a prefix as far as their landmarks are equal, which is at most a ninth short of the truth.
//
// The string has 32 bits of the chain's hash for each landmark. It is empty for a short prompt, and for a
// place from a node of release 0.4.0.
type Landmarks string

// LandmarksOf returns the landmarks of a chain whose blocks have blockSize bytes.
func LandmarksOf(chain []uint64, blockSize int) Landmarks {
	var hashes []byte
	for n := 1; n <= MaxLandmarks && prefixBytes(n) <= int64(len(chain)*blockSize); n++ {
		block := (prefixBytes(n) - 1) / int64(blockSize)
		hashes = binary.LittleEndian.AppendUint32(hashes, uint32(chain[block]))
	}
	return Landmarks(hashes)
}

// prefixBytes is the length in bytes of CBR of the prefix that has n landmarks.
func prefixBytes(n int) int64 {
	if n == 0 {
		return 0
	}
	return int64(8+(n-1)%8) << (9 + (n-1)/8)
}

func (l Landmarks) count() int { return len(l) / LandmarkBytes }

// key names landmark i among those of all prompts.
func (l Landmarks) key(i int) uint64 {
	return uint64(i)<<32 | uint64(binary.LittleEndian.Uint32([]byte(l[i*LandmarkBytes:][:LandmarkBytes])))
}

// promptUnion is a set of prompts in which a common prefix counts once. The zero value is empty.
type promptUnion struct {
	// prompts has the number of prompts for each landmark's key.
	prompts map[uint64]int32
	// bytes is the size of the set in bytes of CBR. commonBytes is the part of it that several prompts have.
	bytes, commonBytes int64
}

// add puts a place's prompt into the set, or with the sign -1 takes it out. It returns by how many bytes of CBR
// the set has grown, which is negative if it has shrunk.
func (u *promptUnion) add(p *Place, sign int) (grown int64) {
	if u.prompts == nil {
		u.prompts = make(map[uint64]int32)
	}
	count := p.Landmarks.count()
	grown = max(p.PromptBytes-prefixBytes(count), 0)
	if count == 0 {
		grown = p.Bytes
	}
	for i := range count {
		key := p.Landmarks.key(i)
		before := u.prompts[key]
		after := before + int32(sign)
		if after == 0 {
			delete(u.prompts, key)
		} else {
			u.prompts[key] = after
		}
		switch step := prefixBytes(i+1) - prefixBytes(i); min(before, after) {
		case 0:
			grown += step
		case 1:
			u.commonBytes += int64(sign) * step
		}
	}
	grown *= int64(sign)
	u.bytes += grown
	return grown
}

// sharedBytes returns the length of the longest prefix of a prompt that the set has. except is a prompt in the
// set that does not count, or empty.
func (u *promptUnion) sharedBytes(prompt, except Landmarks) int64 {
	return prefixBytes(sort.Search(prompt.count(), func(i int) bool {
		key := prompt.key(i)
		if i < except.count() && except.key(i) == key {
			return u.prompts[key] <= 1
		}
		return u.prompts[key] == 0
	}))
}
