//go:build unix && !linux

package link

import "syscall"

var sysRead, sysWrite = syscall.Read, syscall.Write
