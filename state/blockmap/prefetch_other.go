//go:build !amd64 && !arm64

package blockmap

import "unsafe"

// prefetchTwoLines does nothing on this architecture.
func prefetchTwoLines(unsafe.Pointer) {}
