//go:build amd64 || arm64

package blockmap

import "unsafe"

// prefetchTwoLines starts loading the cache line at p and the next one. It does not wait, and no
// address makes it fault.
//
//go:noescape
func prefetchTwoLines(p unsafe.Pointer)
