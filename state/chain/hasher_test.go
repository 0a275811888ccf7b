package chain

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/dchest/siphash"
	"pgregory.net/rapid"
)

// byDefinition computes the chain as the package comment defines it.
func byDefinition(key Key, blockSize int, p []byte) []uint64 {
	var hashes []uint64
	name := uint64(0)
	for ; len(p) >= blockSize; p = p[blockSize:] {
		digest := siphash.New(binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, key.K0), key.K1))
		digest.Write(binary.LittleEndian.AppendUint64(nil, name))
		digest.Write(p[:blockSize])
		name = digest.Sum64()
		hashes = append(hashes, name)
	}
	return hashes
}

func TestChainFollowsItsDefinitionHoweverItIsWritten(t *testing.T) {
	var h Hasher
	rapid.Check(t, func(t *rapid.T) {
		key := Key{rapid.Uint64().Draw(t, "k0"), rapid.Uint64().Draw(t, "k1")}
		blockSize := 8 * rapid.IntRange(1, 40).Draw(t, "words")
		pieces := rapid.SliceOfN(rapid.SliceOfN(rapid.Byte(), 0, 700), 0, 6).Draw(t, "pieces")
		h.Reset(key, blockSize)
		for _, piece := range pieces {
			if n, err := h.Write(piece); n != len(piece) || err != nil {
				t.Fatalf("Write(%d bytes) = %d, %v", len(piece), n, err)
			}
		}
		whole := bytes.Join(pieces, nil)
		if got, want := h.Hashes(), byDefinition(key, blockSize, whole); !slices.Equal(got, want) {
			t.Fatalf("got %x, want %x", got, want)
		}
		if h.Bytes() != int64(len(whole)) {
			t.Fatalf("Bytes() = %d, want %d", h.Bytes(), len(whole))
		}
	})
}

func TestChangedByteChangesItsBlockAndAllAfter(t *testing.T) {
	const blockSize = 64
	text := bytes.Repeat([]byte("0123456789abcdef"), 32)
	before := hashesOf(text, blockSize)
	for at := range text {
		changed := bytes.Clone(text)
		changed[at] ^= 1
		after := hashesOf(changed, blockSize)
		for i := range before {
			if same := before[i] == after[i]; same != (i < at/blockSize) {
				t.Fatalf("byte %d changed: block %d equal: %v", at, i, same)
			}
		}
	}
}

func hashesOf(p []byte, blockSize int) []uint64 {
	var h Hasher
	h.Reset(Key{1, 2}, blockSize)
	h.Write(p)
	return h.Hashes()
}

func TestResetForgetsEverything(t *testing.T) {
	var h Hasher
	h.Reset(Key{1, 2}, 4096)
	h.Write(make([]byte, 5000))
	h.Reset(Key{3, 4}, 16)
	if h.Bytes() != 0 || len(h.Hashes()) != 0 {
		t.Fatal("a reset hasher still has bytes or hashes")
	}
	h.Write([]byte("abcdefghijklmnop"))
	if want := byDefinition(Key{3, 4}, 16, []byte("abcdefghijklmnop")); !slices.Equal(h.Hashes(), want) {
		t.Errorf("got %x, want %x", h.Hashes(), want)
	}
}

func TestBlockSizeBounds(t *testing.T) {
	for _, size := range []int{8, 16, 512, 65536} {
		if err := CheckBlockSize(size); err != nil {
			t.Error(err)
		}
	}
	for _, size := range []int{-8, 0, 4, 7, 9, 511, 65537, 65544} {
		if CheckBlockSize(size) == nil {
			t.Errorf("block size %d was taken", size)
		}
	}
}

func TestRefusedBlockSizeGivesNoBlocks(t *testing.T) {
	var h Hasher
	for _, size := range []int{-1, 0, 7, 1 << 20} {
		h.Reset(Key{}, size)
		h.Write(make([]byte, 1<<12))
		if len(h.Hashes()) != 0 || h.Bytes() != 1<<12 {
			t.Errorf("block size %d: %d hashes of %d bytes", size, len(h.Hashes()), h.Bytes())
		}
	}
}

func TestUsedHasherDoesNotAllocate(t *testing.T) {
	var h Hasher
	text := make([]byte, 1<<16)
	run := func() {
		h.Reset(Key{1, 2}, 512)
		h.Write(text)
	}
	run()
	if n := testing.AllocsPerRun(20, run); n != 0 {
		t.Errorf("%v allocations a run", n)
	}
}

func BenchmarkHasher(b *testing.B) {
	for _, blockSize := range []int{128, 512, 2048} {
		b.Run(fmtSize(blockSize), func(b *testing.B) {
			var h Hasher
			text := make([]byte, 400_000)
			b.SetBytes(int64(len(text)))
			b.ReportAllocs()
			for b.Loop() {
				h.Reset(Key{1, 2}, blockSize)
				h.Write(text)
			}
		})
	}
}

func fmtSize(blockSize int) string { return "block=" + strconv.Itoa(blockSize) }

func TestKeyHalvesAreLittleEndian(t *testing.T) {
	key, err := ParseKey("000102030405060708090a0b0c0d0e0F")
	if err != nil {
		t.Fatal(err)
	}
	if want := (Key{0x0706050403020100, 0x0f0e0d0c0b0a0908}); key != want {
		t.Errorf("got %x, want %x", key, want)
	}
}

func TestKeyThatIsNotThirtyTwoHexDigitsIsRefused(t *testing.T) {
	for _, bad := range []string{"", "00", strings.Repeat("0", 31), strings.Repeat("0", 33), strings.Repeat("g", 32), strings.Repeat("é", 16)} {
		_, err := ParseKey(bad)
		if err == nil {
			t.Errorf("%q was taken", bad)
		} else if bad != "" && len(bad) > 2 && strings.Contains(err.Error(), bad) {
			t.Errorf("the error shows the key: %v", err)
		}
	}
}

// A node of another version must derive the same key, or the cluster's block map is useless. The
// values below must never change.
func TestDerivedKeyIsStable(t *testing.T) {
	if got, want := DeriveKey(DefaultClusterName), (Key{0x94176579046ae0cf, 0xc170ebfa5aa59b2a}); got != want {
		t.Errorf("got {%#x, %#x}, want {%#x, %#x}", got.K0, got.K1, want.K0, want.K1)
	}
}

func TestDerivedKeysDifferByClusterName(t *testing.T) {
	if DeriveKey("a") == DeriveKey("b") || DeriveKey("") == DeriveKey(DefaultClusterName) {
		t.Error("two cluster names share a key")
	}
}

func marksOf(pieces ...string) []Mark {
	var h Hasher
	h.Reset(Key{1, 2}, 16)
	for _, piece := range pieces {
		h.Write([]byte(piece))
		h.Mark()
	}
	return h.Marks()
}

func TestMarkHashesAllThatWasWritten(t *testing.T) {
	short, long := marksOf("abc"), marksOf("a", "bc", "def")
	if !slices.Contains(long, short[0]) {
		t.Errorf("%v is not among %v", short, long)
	}
	if other := marksOf("abd"); other[0].Hash == short[0].Hash {
		t.Error("two texts share a mark")
	}
	if a, b := marksOf("0123456789abcdef", "x"), marksOf("0123456789abcdeF", "x"); a[0].Hash == b[0].Hash {
		t.Error("a mark does not name the blocks before it")
	}
}

func TestBlocksEndHasNoMark(t *testing.T) {
	if marks := marksOf("", "0123456789abcdef", "x"); len(marks) != 1 || marks[0].Bytes != 17 {
		t.Errorf("got %v", marks)
	}
}

func TestLastMarksAreKept(t *testing.T) {
	var pieces []string
	for range 3 * maxMarks {
		pieces = append(pieces, "abc")
	}
	marks := marksOf(pieces...)
	if len(marks) > maxMarks || marks[len(marks)-1].Bytes != int64(3*len(pieces)) && len(pieces)*3%16 != 0 {
		t.Errorf("got %v", marks)
	}
	for i := 1; i < len(marks); i++ {
		if marks[i].Bytes <= marks[i-1].Bytes {
			t.Errorf("out of order: %v", marks)
		}
	}
}

// A mark must never equal a block hash, because both are looked up in one map.
func TestMarkNeverEqualsABlockHash(t *testing.T) {
	var part, whole Hasher
	part.Reset(Key{1, 2}, 32)
	part.Write([]byte("0123456789abcdef"))
	part.Mark()
	whole.Reset(Key{1, 2}, 16)
	whole.Write([]byte("0123456789abcdef"))
	if part.Marks()[0].Hash == whole.Hashes()[0] {
		t.Error("a mark has a block's name")
	}
}

func TestWriteMarkedEqualsWritesAndMarksInTurns(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	whole, inTurns := &Hasher{Cache: NewCache()}, new(Hasher)
	for range 5000 {
		size, text := 8*r.IntN(5), make([]byte, 1+r.IntN(1500)) // 0 is rejected, and gives no blocks
		for i := range text {
			text[i] = byte(r.Uint32())
		}
		lead := text[:r.IntN(len(text))]
		ends := make([]int, r.IntN(12))
		for i := range ends {
			ends[i] = r.IntN(len(text)+1) >> r.IntN(6)
		}
		slices.Sort(ends)
		for _, h := range []*Hasher{whole, inTurns} {
			h.Reset(Key{1, 2}, size)
			h.Write(lead)
		}
		whole.WriteMarked(text, ends)
		written := 0
		for _, end := range ends {
			inTurns.Write(text[written:end])
			inTurns.Mark()
			written = end
		}
		inTurns.Write(text[written:])
		if !slices.Equal(whole.Marks(), inTurns.Marks()) || !slices.Equal(whole.Ends(), inTurns.Ends()) ||
			!slices.Equal(whole.Hashes(), inTurns.Hashes()) || whole.Sum() != inTurns.Sum() {
			t.Fatalf("blocks of %d, %d bytes, then %d with ends %v: marks %v, want %v", size, len(lead), len(text), ends, whole.Marks(), inTurns.Marks())
		}
	}
}
