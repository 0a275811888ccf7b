//go:build !linux

package main

import "os"

// readKeys does nothing on this platform; Ctrl-C quits.
func readKeys(*os.File, func()) (stop func()) { return func() {} }
