//go:build unix

package statedir

import (
	"errors"
	"os"
	"syscall"
)

// isLockedByOther tries to lock a file until it is closed.
func isLockedByOther(file *os.File) bool {
	return errors.Is(syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB), syscall.EWOULDBLOCK)
}
