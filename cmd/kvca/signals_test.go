package main

import (
	"os"
	"testing"
	"time"

	"kvca/bench/simtest"
)

func TestOnlyALaterSecondSignalStopsTheProcess(t *testing.T) {
	for gap, want := range map[time.Duration]bool{time.Millisecond: false, 200 * time.Millisecond: true} {
		simtest.Test(t, func(t *testing.T) {
			signals, drains := make(chan os.Signal), 0
			go func() {
				defer close(signals)
				signals <- os.Interrupt
				time.Sleep(gap)
				signals <- os.Interrupt
			}()
			if got := awaitSignals(signals, func(os.Signal) { drains++ }); got != want || drains != 1 {
				t.Errorf("after %v: stops %v, with %d drains; want %v, with 1", gap, got, drains, want)
			}
		})
	}
}
