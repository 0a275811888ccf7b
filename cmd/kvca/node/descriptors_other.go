//go:build !unix

package node

// descriptors are unknown here.
func descriptors() (soft, hard uint64) { return 0, 0 }
