package main

import (
	"os"

	"golang.org/x/sys/unix"
)

// keyPoll is how often readKeys checks whether to stop, in milliseconds.
const keyPoll = 100

// readKeys calls quit when q is pressed. stop ends that and restores the terminal. It does nothing
// if in is not a terminal.
func readKeys(in *os.File, quit func()) (stop func()) {
	if in == nil {
		return func() {}
	}
	fd := int(in.Fd())
	before, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return func() {}
	}
	single := *before
	single.Lflag &^= unix.ICANON | unix.ECHO // unbuffered and without echo; Ctrl-C still works
	if err := unix.IoctlSetTermios(fd, unix.TCSETS, &single); err != nil {
		return func() {}
	}
	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-done:
				return
			default:
			}
			if key := nextKey(fd); key == 'q' || key == 'Q' {
				quit()
				return
			}
		}
	}()
	return func() {
		close(done)
		<-ended
		unix.IoctlSetTermios(fd, unix.TCSETS, before)
	}
}

// nextKey returns the key pressed within keyPoll, or 0.
func nextKey(fd int) byte {
	ready := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	if n, err := unix.Poll(ready, keyPoll); err != nil || n == 0 {
		return 0
	}
	var b [1]byte
	if n, err := unix.Read(fd, b[:]); err != nil || n == 0 {
		return 'q' // the terminal is gone
	}
	return b[0]
}
