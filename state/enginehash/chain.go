package enginehash

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/zeebo/xxh3"
)

// defaultSeed is what vLLM hashes where PYTHONHASHSEED is not set and the
// algorithm is one of the SHA-256 ones.
const defaultSeed = "vllm-none-hash"

// maxDigest is the length of the longest digest in bytes.
const maxDigest = 32

// Prompt is what the hashes of a prompt depend on.
type Prompt struct {
	Tokens []uint32
	// LoRA is the adapter's name, empty for the base model; LoRAPath is where the
	// engine loaded it from, which its hashes depend on, too.
	LoRA, LoRAPath string
	// Salt is the cache salt, empty for none.
	Salt string
	// Media are the items among the tokens, in order, without overlap.
	Media []Media
}

// Media is an item (an image, a piece of audio) whose placeholder takes Length
// tokens from Offset on.
type Media struct {
	ID             string
	Offset, Length int
}

// Chain computes the hashes of one configuration of engines.
type Chain struct {
	algorithm
	none    [maxDigest]byte
	scratch *sync.Pool // of *scratch
}

// scratch is what the computation of one block's digest needs.
type scratch struct {
	bytes  []byte
	extras []extra
	digest [maxDigest]byte
}

// New makes the chain of engines that were started with the given
// --prefix-caching-hash-algo and PYTHONHASHSEED, the latter empty where it is not
// set.
func New(name, seed string) (*Chain, error) {
	a, ok := algorithms[name]
	if !ok {
		return nil, fmt.Errorf("hash algorithm %q: want one of %s, as the engine's --prefix-caching-hash-algo", name, names())
	}
	if seed == "" {
		if !a.fixedSeed {
			return nil, fmt.Errorf("hash algorithm %s without a seed: each engine process has random hashes; "+
				"start all engines with the same PYTHONHASHSEED and specify that seed, or use sha256_cbor", name)
		}
		seed = defaultSeed
	}
	c := &Chain{algorithm: a, scratch: &sync.Pool{New: func() any { return new(scratch) }}}
	c.name = name
	c.hash(&c.none, c.serial.text(nil, seed))
	return c, nil
}

// Name is the algorithm's, as given to New.
func (c *Chain) Name() string { return c.name }

// Append appends the wire hashes of the prompt's full blocks. A block size below 1
// has no blocks.
func (c *Chain) Append(dst []uint64, p *Prompt, blockSize int) []uint64 {
	c.each(p, blockSize, func(digest []byte) {
		dst = append(dst, binary.BigEndian.Uint64(digest[len(digest)-8:]))
	})
	return dst
}

// each calls yield with the digest of each full block; it is valid during the call.
func (c *Chain) each(p *Prompt, blockSize int, yield func(digest []byte)) {
	if blockSize < 1 || blockSize > len(p.Tokens) {
		return
	}
	s := c.scratch.Get().(*scratch)
	defer c.release(s)
	s.digest = c.none
	media := p.Media
	for from := 0; from+blockSize <= len(p.Tokens); from += blockSize {
		to := from + blockSize
		for len(media) > 0 && media[0].Offset+media[0].Length <= from {
			media = media[1:]
		}
		s.extras = appendExtras(s.extras[:0], p, media, from, to)
		s.bytes = c.serial.block(s.bytes[:0], s.digest[:c.size], p.Tokens[from:to], s.extras)
		c.hash(&s.digest, s.bytes)
		yield(s.digest[:c.size])
	}
}

// release gives scratch memory back, without holding on to the prompt's strings.
func (c *Chain) release(s *scratch) {
	clear(s.extras[:cap(s.extras)])
	c.scratch.Put(s)
}

// serializer writes what is hashed.
type serializer interface {
	// text appends a string by itself.
	text(dst []byte, s string) []byte
	// block appends a block: parent, tokens and extras.
	block(dst, parent []byte, tokens []uint32, extras []extra) []byte
}

// algorithm is a way of hashing blocks.
type algorithm struct {
	name      string
	serial    serializer
	hash      func(sum *[maxDigest]byte, p []byte)
	size      int  // of a digest
	fixedSeed bool // engines without a configured seed agree on one
}

var algorithms = map[string]algorithm{
	"sha256":      {serial: pickle{}, hash: sha, size: 32, fixedSeed: true},
	"sha256_cbor": {serial: cbor{}, hash: sha, size: 32, fixedSeed: true},
	"xxhash":      {serial: pickle{}, hash: xxh, size: 16},
	"xxhash_cbor": {serial: cbor{}, hash: xxh, size: 16},
}

func names() string {
	return strings.Join(slices.Sorted(maps.Keys(algorithms)), ", ")
}

func sha(sum *[maxDigest]byte, p []byte) { *sum = sha256.Sum256(p) }

func xxh(sum *[maxDigest]byte, p []byte) {
	digest := xxh3.Hash128(p).Bytes()
	copy(sum[:], digest[:])
}

// extra is something that a block's identity depends on besides its tokens.
type extra struct {
	kind   extraKind
	a, b   string // the name and path of an adapter, a media item's id, a salt
	offset int64  // a media item's, from the block's start
}

type extraKind uint8

const (
	extraLoRA extraKind = iota
	extraMedia
	extraSalt
)

// The tags of extras in the bytes that are hashed.
const (
	tagLoRA  = "lora"
	tagMedia = "mm"
	tagSalt  = "cache_salt"
)

// appendExtras appends the extras of the block from one token to another, in the
// order in which they are hashed. No item of media ends before the block.
func appendExtras(dst []extra, p *Prompt, media []Media, from, to int) []extra {
	if p.LoRA != "" {
		dst = append(dst, extra{kind: extraLoRA, a: p.LoRA, b: p.LoRAPath})
	}
	for i := range media {
		m := &media[i]
		if m.Offset >= to {
			break
		}
		dst = append(dst, extra{kind: extraMedia, a: m.ID, offset: int64(m.Offset) - int64(from)})
	}
	if from == 0 && p.Salt != "" {
		dst = append(dst, extra{kind: extraSalt, a: p.Salt})
	}
	return dst
}

// cbor writes RFC 8949's canonical form: lengths are definite, numbers as short
// as can be.
type cbor struct{}

// Major types, in the upper three bits of an item's first byte.
const (
	cborUint   = 0 << 5
	cborNegint = 1 << 5
	cborBytes  = 2 << 5
	cborText   = 3 << 5
	cborArray  = 4 << 5
	cborNull   = 0xf6
)

func (cbor) text(dst []byte, s string) []byte {
	return append(cborHead(dst, cborText, uint64(len(s))), s...)
}

func (c cbor) block(dst, parent []byte, tokens []uint32, extras []extra) []byte {
	dst = cborHead(dst, cborArray, 3)
	dst = append(cborHead(dst, cborBytes, uint64(len(parent))), parent...)
	dst = cborHead(dst, cborArray, uint64(len(tokens)))
	for _, t := range tokens {
		dst = cborHead(dst, cborUint, uint64(t))
	}
	if len(extras) == 0 {
		return append(dst, cborNull)
	}
	dst = cborHead(dst, cborArray, uint64(len(extras)))
	for i := range extras {
		dst = c.extra(dst, &extras[i])
	}
	return dst
}

func (c cbor) extra(dst []byte, e *extra) []byte {
	switch e.kind {
	case extraLoRA:
		return c.text(c.text(c.text(cborHead(dst, cborArray, 3), tagLoRA), e.a), e.b)
	case extraMedia:
		return cborInt(c.text(c.text(cborHead(dst, cborArray, 3), tagMedia), e.a), e.offset)
	default:
		return c.text(c.text(cborHead(dst, cborArray, 2), tagSalt), e.a)
	}
}

func cborInt(dst []byte, n int64) []byte {
	if n < 0 {
		return cborHead(dst, cborNegint, uint64(-1-n))
	}
	return cborHead(dst, cborUint, uint64(n))
}

// cborHead appends an item's head: its type and a number.
func cborHead(dst []byte, major byte, n uint64) []byte {
	switch {
	case n < 24:
		return append(dst, major|byte(n))
	case n <= 0xff:
		return append(dst, major|24, byte(n))
	case n <= 0xffff:
		return append(dst, major|25, byte(n>>8), byte(n))
	case n <= 0xffffffff:
		return binary.BigEndian.AppendUint32(append(dst, major|26), uint32(n))
	default:
		return binary.BigEndian.AppendUint64(append(dst, major|27), n)
	}
}
