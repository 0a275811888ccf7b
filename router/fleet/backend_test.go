package fleet

import (
	"testing"
	"unsafe"
)

func TestBackendLayoutFitsItsCPUCacheLines(t *testing.T) {
	var b Backend
	if size := unsafe.Sizeof(b); size != 128 {
		t.Errorf("a backend takes %d bytes, want whole cache lines", size)
	}
	if end := unsafe.Offsetof(b.pairing) + unsafe.Sizeof(b.pairing); end > 64 {
		t.Errorf("what every decision reads ends at byte %d, want one line", end)
	}
}
