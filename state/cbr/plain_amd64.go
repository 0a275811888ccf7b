package cbr

import "golang.org/x/sys/cpu"

var hasAVX2 = cpu.X86.HasAVX2

// copyPlainAVX2 copies n bytes of src in steps of 32, and decodes escapes of two bytes. It stops at
// a quote, a control character or another escape, or when at most one step is left. high is not
// zero if a byte may be no ASCII. It overwrites up to 32 bytes beyond those written.
//
//go:noescape
func copyPlainAVX2(dst, src *byte, n int) (read, written int, high uint64)

// copyPlain copies plain text up to the next special byte or the end of src, as
// copyWords does, but may pass escapes of two bytes, which it decodes.
func copyPlain(src []byte, at int, dst []byte, n int, high uint64) (int, int, uint64) {
	if !hasAVX2 || len(src)-at <= 32 {
		return copyWords(src, at, dst, n, high)
	}
	read, written, wide := copyPlainAVX2(&dst[n], &src[at], len(src)-at)
	if wide != 0 {
		high |= highs
	}
	at, n = at+read, n+written
	if len(src)-at <= 32 {
		return copyWords(src, at, dst, n, high)
	}
	return at, n, high
}
