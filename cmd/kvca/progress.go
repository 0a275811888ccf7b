package main

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"kvca/internal/timing"
)

// showProgress writes what describe returns, from another goroutine, until stop is called. Work
// that ends within the first interval shows nothing. On a terminal each line replaces the last, and
// stop removes it.
func showProgress(out io.Writer, describe func() string) (stop func()) {
	interval, format, erase := progressPrintInterval, "%v: %s\n", ""
	if isTerminal(out) {
		erase = eraseLine
		interval, format = progressDrawInterval, erase+"%v: %s"
	}
	ctx, cancel := context.WithCancel(context.Background())
	began := time.Now()
	var shown sync.WaitGroup
	shown.Go(func() {
		for timing.Sleep(ctx, interval) {
			fmt.Fprintf(out, format, time.Since(began).Round(time.Second), describe())
		}
		fmt.Fprint(out, erase)
	})
	return func() {
		cancel()
		shown.Wait()
	}
}

// How often progress is redrawn on a terminal, and printed elsewhere.
const (
	progressDrawInterval  = time.Second
	progressPrintInterval = 10 * time.Second
)

// eraseLine empties a terminal's current line.
const eraseLine = "\r\x1b[K"
