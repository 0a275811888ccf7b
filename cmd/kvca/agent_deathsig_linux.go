package main

import "syscall"

// setParentDeathSignal makes the kernel send the child SIGTERM if this process is killed.
func setParentDeathSignal(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGTERM }
