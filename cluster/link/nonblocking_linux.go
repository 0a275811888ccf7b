package link

import (
	"syscall"
	"unsafe"
)

// The sockets never block, so these calls bypass the scheduler. An ordinary system call wakes the
// runtime's monitor thread, which costs an idle process more than the frame does.
var sysRead, sysWrite = rawCall(syscall.SYS_READ), rawCall(syscall.SYS_WRITE)

func rawCall(call uintptr) func(fd int, b []byte) (int, error) {
	return func(fd int, b []byte) (int, error) {
		n, _, errno := syscall.RawSyscall(call, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
		if errno != 0 {
			return 0, errno
		}
		return int(n), nil
	}
}
