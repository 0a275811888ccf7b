package cbr

import "golang.org/x/sys/cpu"

var (
	hasAVX2   = cpu.X86.HasAVX2
	hasAVX512 = cpu.X86.HasAVX512BW && cpu.X86.HasAVX512VBMI && cpu.X86.HasAVX512VBMI2 && cpu.X86.HasBMI1 && cpu.X86.HasBMI2
)

// noEscapes makes copyPlainAVX2 stop at every escape.
var noEscapes [256]byte

// copyPlainAVX2 copies n bytes of src in steps of 32, and decodes the escapes of two bytes that are
// in escapes. It stops at a quote, a control character or another escape, or when at most one step
// is left. high is not zero if a byte may be no ASCII. It overwrites up to 32 bytes beyond those
// written.
//
//go:noescape
func copyPlainAVX2(dst, src *byte, n int, escapes *[256]byte) (read, written int, high uint64)

// copyPlainAVX512 is copyPlainAVX2 with all of unescaped, in steps of 64 bytes, and needs n above
// 64. Escapes don't slow it down, but it is the slower one for text that has none. It overwrites up
// to 64 bytes beyond those written.
//
//go:noescape
func copyPlainAVX512(dst, src *byte, n int) (read, written int, high uint64)

// copyPlain copies plain text up to the next special byte or the end of src, as
// copyWords does, but may pass escapes of two bytes, which it decodes. AVX-512 takes over at the
// first of those.
func copyPlain(src []byte, at int, dst []byte, n int, high uint64) (int, int, uint64) {
	if !hasAVX2 || len(src)-at <= 32 {
		return copyWords(src, at, dst, n, high)
	}
	escapes := &unescaped
	if hasAVX512 {
		escapes = &noEscapes
	}
	read, written, wide := copyPlainAVX2(&dst[n], &src[at], len(src)-at, escapes)
	at, n = at+read, n+written
	if hasAVX512 && len(src)-at > 64 && src[at] == '\\' && unescaped[src[at+1]] != 0 {
		read, written, restWide := copyPlainAVX512(&dst[n], &src[at], len(src)-at)
		at, n = at+read, n+written
		wide |= restWide
	}
	if wide != 0 {
		high |= highs
	}
	if len(src)-at <= 64 {
		return copyWords(src, at, dst, n, high)
	}
	return at, n, high
}
