package cbr

import "golang.org/x/sys/cpu"

var (
	hasAVX2   = cpu.X86.HasAVX2
	hasAVX512 = cpu.X86.HasAVX512BW && cpu.X86.HasAVX512VBMI && cpu.X86.HasAVX512VBMI2 && cpu.X86.HasBMI1 && cpu.X86.HasBMI2
)

// copyPlainAVX2 copies n bytes of src in steps of 32, and decodes escapes of two bytes. It stops at
// a quote, a control character or another escape, or when at most one step is left. high is not
// zero if a byte may be no ASCII. It overwrites up to 32 bytes beyond those written.
//
//go:noescape
func copyPlainAVX2(dst, src *byte, n int) (read, written int, high uint64)

// copyPlainAVX512 is copyPlainAVX2 in steps of 64 bytes, and needs n above 64. Escapes don't slow it
// down. It overwrites up to 64 bytes beyond those written.
//
//go:noescape
func copyPlainAVX512(dst, src *byte, n int) (read, written int, high uint64)

// copyPlain copies plain text up to the next special byte or the end of src, as
// copyWords does, but may pass escapes of two bytes, which it decodes.
func copyPlain(src []byte, at int, dst []byte, n int, high uint64) (int, int, uint64) {
	var read, written int
	var wide uint64
	switch rest := len(src) - at; {
	case hasAVX512 && rest > 64:
		read, written, wide = copyPlainAVX512(&dst[n], &src[at], rest)
	case hasAVX2 && rest > 32:
		read, written, wide = copyPlainAVX2(&dst[n], &src[at], rest)
	}
	if wide != 0 {
		high |= highs
	}
	at, n = at+read, n+written
	if !hasAVX2 || len(src)-at <= 64 {
		return copyWords(src, at, dst, n, high)
	}
	return at, n, high
}
